// Run by manager/tests/it/oidc.rs, which has the manager. With D7Y_SCREENSHOTS=DIRECTORY it keeps pictures.

import assert from "node:assert/strict";
import { AxeBuilder } from "@axe-core/playwright";
import { launch, openWindow, rig } from "./browser.js";
import { newKey, startProvider } from "./provider.js";

const [port, executablePath] = process.argv.slice(2);
const { D7Y_PASSWORD, D7Y_SCREENSHOTS } = process.env;
/** Another site than the provider's, as the strict cookies have to find it. */
const manager = `http://localhost:${port}`;
const SECRET = "the-clients-secret";

const client = { client_id: "d7y", client_secret: SECRET };
const redirect_uris = ["corp", "other"].map((name) => `${manager}/console/sign-in/${name}`);
const [corp, other] = [await startProvider({ ...client, redirect_uris }), await startProvider({ ...client, redirect_uris })];
const heard = [];

async function ask(as, request, body) {
  const [method, path] = request.split(" ");
  const headers = { ...as, "Content-Type": "application/json", Connection: "close" };
  const answer = await fetch(`http://127.0.0.1:${port}/api/v1/${path}`, { method, headers, body: JSON.stringify(body) });
  const text = await answer.text();
  heard.push(text);
  return { status: answer.status, data: text && JSON.parse(text), cookie: answer.headers.get("Set-Cookie")?.split(";")[0] };
}

async function done(...request) {
  const { status, data } = await ask(...request);
  assert.equal(status, 200, `${request[1]}: ${JSON.stringify(data)}`);
  return data;
}

const tokenOf = async (as) => ({
  Authorization: `Bearer ${(await done(as, "POST personal-access-tokens", { name: "t" })).token}`,
});
const root = await tokenOf({ Authorization: `Basic ${btoa(`root:${D7Y_PASSWORD}`)}` });

/** As a browser would, until the provider sends it back. */
async function visitProvider(who, provider = "corp") {
  const begun = await ask({}, "POST sign-in/begin", { provider });
  const jar = new Map();
  let url = new URL(begun.data.url);
  while (url.origin !== manager) {
    if (url.pathname.startsWith("/interaction/")) url.searchParams.set("who", who);
    const answer = await fetch(url, { redirect: "manual", headers: { Cookie: [...jar.values()].join("; ") } });
    for (const line of answer.headers.getSetCookie()) jar.set(line.split("=")[0], line.split(";")[0]);
    url = new URL(answer.headers.get("Location") ?? assert.fail(await answer.text()), url);
  }
  const code = url.searchParams.get("code") ?? assert.fail(url.href);
  return { provider, cookie: begun.cookie, code, state: url.searchParams.get("state") };
}

async function finish({ cookie, ...body }) {
  const answer = await ask(cookie ? { Cookie: cookie } : {}, "POST sign-in/finish", body);
  return { status: answer.status, as: { Cookie: answer.cookie, "X-CSRF-Token": answer.data.csrf_token } };
}

async function signIn(...at) {
  const { status, as } = await finish(await visitProvider(...at));
  assert.equal(status, 200, heard.at(-1));
  return { as, ...(await done(as, "GET user")) };
}

const mappings = [
  { group: "admins", role: "root" },
  { group: "team", role: "ops", clusters: [1] },
];
const described = (name, issuer) => ({ name, issuer, ...client, external_url: manager, scopes: ["profile"], mappings });

async function groupsGiveRolesAtEachSignIn() {
  corp.people.a = { preferred_username: "root", groups: ["team", "admins"] };
  const first = await signIn("a");
  assert.deepEqual([first.name, first.role, first.clusters, first.provider], ["corp:root", "root", null, "corp"]);
  const token = await tokenOf(first.as);
  await done(token, "GET users");
  corp.people.a = { preferred_username: "renamed", groups: ["team"] };
  const second = await signIn("a");
  assert.deepEqual([second.id, second.role, second.clusters], [first.id, "ops", [1]]);
  assert.equal((await ask(token, "GET users")).status, 403);
  await done(token, "GET jobs");
  corp.people.a.groups = ["Admins"];
  assert.equal((await finish(await visitProvider("a"))).status, 403);
  for (const as of [token, second.as]) assert.equal((await ask(as, "GET jobs")).status, 401);
  const records = await done(root, "GET audits?actor=corp:root&path=login");
  assert.deepEqual(
    records.map(({ status, after }) => `${status} ${after.role ?? after.groups}`),
    ["403 Admins", "200 ops", "200 root"],
  );
}

async function namesakesAreOtherUsers() {
  corp.people.b = other.people.b = { preferred_username: "root", groups: ["team"] };
  const [here, there] = [await signIn("b"), await signIn("b", "other")];
  assert.match(here.name, /^corp:root#\w{8}$/);
  assert.equal(there.name, "other:root");
  assert.equal((await ask({}, "POST sessions", { name: there.name, password: "" })).status, 401);
  await done(root, `PATCH users/${there.id}`, { state: "disable" });
  assert.equal((await finish(await visitProvider("b", "other"))).status, 403);
}

async function whoCannotGiveRootChangesNothingOfItsProvider(id) {
  const { token } = await done(root, "POST personal-access-tokens", { name: "t", scopes: ["oidc-providers"] });
  const as = { Authorization: `Bearer ${token}` };
  await done(as, `GET oidc-providers/${id}`);
  assert.equal((await ask(as, `PATCH oidc-providers/${id}`, { groups_claim: "preferred_username" })).status, 403);
  assert.equal((await ask({ ...root, "If-Match": '"old"' }, `PATCH oidc-providers/${id}`, {})).status, 412);
}

async function liesAreRefused() {
  corp.lie = { jti: "signed anew, and true" };
  await signIn("b");
  for (const lie of [
    { iss: other.issuer },
    { aud: "another" },
    { nonce: "another" },
    { exp: 1 },
    { key: newKey() },
    { sub: "a" },
  ]) {
    corp.lie = lie;
    assert.equal((await finish(await visitProvider("b"))).status, 401, JSON.stringify(lie));
  }
  corp.lie = null;
}

async function aCodeIsGoodOnceAndInItsOwnBrowser() {
  const [mine, theirs] = [await visitProvider("b"), await visitProvider("b")];
  await rig("kill the manager and start it");
  for (const wrong of [
    { state: theirs.state },
    { cookie: null },
    { cookie: theirs.cookie },
    { code: theirs.code },
    { provider: "other" },
  ])
    assert.equal((await finish({ ...mine, ...wrong })).status, 401, JSON.stringify(wrong));
  assert.deepEqual([(await finish(mine)).status, (await finish(mine)).status], [200, 401]);
}

async function inABrowser() {
  const browser = await launch(executablePath);
  const { page, dialog, press, open, settle } = await openWindow(browser, manager);
  const judge = async (name) => {
    await settle();
    const { violations } = await new AxeBuilder({ page }).setLegacyMode().options({ preload: false }).analyze();
    assert.deepEqual(
      violations
        .filter(({ impact }) => /serious|critical/.test(impact))
        .map(({ id, nodes }) => `${name}: ${id}: ${nodes[0].html}`),
      [],
    );
    for (const width of D7Y_SCREENSHOTS ? [390, 1440] : []) {
      await page.setViewportSize({ width, height: 900 });
      await page.screenshot({ path: `${D7Y_SCREENSHOTS}/${name}-${width}.png`, caret: "initial" });
    }
  };
  corp.people.c = { preferred_username: "cat", groups: ["admins"] };
  await page.goto("/console/users?search=corp");
  await page.getByRole("button", { name: "Sign in with corp" }).waitFor();
  await judge("sign-in");
  await press("Sign in with corp");
  await page.locator("[name=who]").fill("c");
  await press("Go on");
  await page.getByRole("link", { name: "corp:cat" }).waitFor();
  assert.equal(page.url(), `${manager}/console/users?search=corp`);
  await judge("users");
  await open("New user");
  await dialog.getByLabel("Name").fill("corporal");
  await dialog.getByLabel("Cluster access").selectOption("Selected clusters (tenant)");
  await dialog.getByLabel("default").check();
  await press("Create");
  await dialog.locator("code").waitFor();
  await press("Close");
  await page.getByRole("row", { name: "corporal guest default" }).waitFor();
  await page.getByRole("link", { name: "corp:cat" }).click();
  await page.getByText("Current session").waitFor();
  await page.getByRole("link", { name: "Tokens" }).click();
  await open("New token");
  await dialog.getByLabel("Name").fill("ci");
  await dialog.getByLabel("Audit").selectOption("Read");
  await press("Create");
  const prefix = (await dialog.locator("code").innerText()).slice(0, 12);
  await press("Close");
  await page.getByRole("row", { name: `ci ${prefix} corp:cat Preheats and schedules Audit (read) Unused` }).waitFor();
  await page.getByRole("link", { name: "Roles" }).click();
  await open("Edit", page.getByRole("row", { name: /^ops/ }));
  await dialog.getByLabel("Clusters").selectOption("Read");
  await judge("role");
  await press("Save");
  await page.getByRole("row", { name: "ops Clusters (read) Preheats and schedules" }).waitFor();
  await page.getByRole("link", { name: "Providers" }).click();
  await page.getByRole("heading", { name: "corp" }).waitFor();
  await judge("providers");
  await open("Edit");
  await dialog.locator('[name="mappings.1.group"]').fill("crew");
  await judge("provider");
  await press("Save");
  await page.getByRole("row", { name: "crew ops default" }).waitFor();
  corp.people.c.groups = ["crew"];
  await signIn("c");
  await page.goto("/console/");
  await page.getByRole("heading", { name: "Images and models" }).waitFor();
  const links = await page.getByRole("navigation").getByRole("link").allInnerTexts();
  assert.deepEqual(links, ["Images and models", "Preheats", "Tokens", "Account"]);
  await browser.close();
}

const ops = await done(root, "POST roles", { name: "ops", permissions: ["jobs"] });
assert.equal((await ask(root, "POST oidc-providers", described("corp", `${corp.issuer}/`))).status, 424, "not its own name");
assert.equal((await ask(root, "POST oidc-providers", described("corp", "http://id.example"))).status, 400);
assert.match((await ask(root, "POST oidc-providers", described("corp", "https://127.0.0.2:0"))).data.detail, /metadata/);
const made = await done(root, "POST oidc-providers", described("corp", corp.issuer));
await done(root, "POST oidc-providers", described("other", other.issuer));
assert.equal((await ask(root, `DELETE roles/${ops.id}`)).status, 409);
assert.deepEqual(await done({}, "GET sign-in"), { providers: ["corp", "other"] });
await whoCannotGiveRootChangesNothingOfItsProvider(made.id);
await groupsGiveRolesAtEachSignIn();
await namesakesAreOtherUsers();
await liesAreRefused();
// From here on the groups are in the ID token, and there is no other place to ask.
corp.rotate({ conformIdTokenClaims: false, features: { devInteractions: { enabled: false }, userinfo: { enabled: false } } });
await aCodeIsGoodOnceAndInItsOwnBrowser();
if (executablePath) await inABrowser();
await done(root, "GET oidc-providers");
await done(root, `DELETE oidc-providers/${made.id}`);
assert.deepEqual(await done(root, "GET users?provider=corp"), []);
await done(root, "GET audits/export");
assert(!heard.join().includes(SECRET));
process.exit(0);
