// Run by manager/tests/it/administration.rs, whose manager has HTTPS, LDAP and PostgreSQL.

import assert from "node:assert/strict";
import { BY_AN_EVENT, launch, openWindow, rig, runAndExit } from "./browser.js";

/** The registry has the image `app:1`, and takes the password from the user `robot`. The directory takes it from `ann`. */
const [executablePath, baseURL, registry] = process.argv.slice(2);
const PASSWORD = "sesame";
const YEARLY = "0 3 1 1 *";
const CONFLICT = "Another user has made the changes below. Nothing was saved, and your input is kept.";

const browser = await launch(executablePath);
const { page, dialog, role, see, row, field, follow, press, open, submit, secretOf, signIn, elsewhere } = await openWindow(
  browser,
  baseURL,
);
/** The window of a user with the role preheater. */
const petra = await openWindow(browser, baseURL);

async function save() {
  await press("Save", dialog);
  await dialog.waitFor({ state: "hidden" });
}

async function signInAtTheDirectory() {
  await signIn("/console/settings", "ann", PASSWORD);
  await see("ldap:ann · d7y");
  await see("PostgreSQL", role("group", "Database"));
  const cookies = await page.context().cookies();
  assert.deepEqual(new Set(cookies.map(({ secure }) => secure)), new Set([true]));
}

async function createAUserAfterAFieldError() {
  await follow("Users");
  await open("New user");
  await submit(dialog, { name: "petra p" });
  await see(/^Name: .*1 to 64 letters/, dialog);
  assert.equal(await dialog.locator("[name=name]").inputValue(), "petra p");
  await submit(dialog, { name: "petra" });
  await dialog.locator("code").waitFor();
  await press("Close");
}

async function editAUserInAConflict() {
  const path = `users/${(await elsewhere("GET", "users?name=petra"))[0].id}`;
  await open("Edit", row("petra"));
  await field("Role", dialog).selectOption("preheater");
  await elsewhere("PATCH", path, { clusters: [1] });
  await press("Save", dialog);
  await see(CONFLICT, dialog);
  await see(/^clusters: All clusters → default$/, dialog);
  assert.equal(await field("Role", dialog).inputValue(), "preheater");
  assert.equal((await elsewhere("GET", path)).role, "guest");
  await save();
  const saved = await elsewhere("GET", path);
  assert.deepEqual([saved.role, saved.clusters], ["preheater", [1]]);

  await open("Edit", row("petra"));
  await field("Cluster access", dialog).selectOption("All clusters");
  await save();
  await see("All clusters", row("petra"));
}

async function editARoleInAConflict() {
  const path = `roles/${(await elsewhere("POST", "roles", { name: "deployers", permissions: ["jobs", "users"] })).id}`;
  await follow("Roles");
  await open("Edit", row("deployers"));
  await field("Purpose", dialog).fill("ships releases");
  assert.equal(await field("Preheats and schedules", dialog).inputValue(), "jobs");
  await see("See all preheats. Write starts, stops and removes one's own.", dialog);
  await elsewhere("PATCH", path, { permissions: ["jobs"] });
  await press("Save", dialog);
  await see(CONFLICT, dialog);
  await see(/^permissions: jobs,users → jobs$/, dialog);
  assert.equal(await field("Purpose", dialog).inputValue(), "ships releases");
  await save();
  const { bio, permissions } = await elsewhere("GET", path);
  assert.deepEqual([bio, permissions], ["ships releases", ["jobs"]]);
  await see("Preheats and schedules", row("deployers"));
}

async function keepADialogThroughARestart() {
  await open("Edit", row("deployers"));
  await field("Purpose", dialog).fill("typed before the restart");
  await rig("kill the manager");
  await see("The manager does not answer.");
  await row("deployers").waitFor({ state: "hidden" });
  await rig("start the manager");
  await row("deployers").waitFor();
  await save();
  await see("typed before the restart", row("deployers"));
}

async function testAndReplaceALogin() {
  const test = async (result) => {
    await open("Test", row(registry));
    await press("Test", dialog);
    await see(result, dialog.getByRole("alert"));
    await press("Close");
  };
  await follow("Registries");
  await open("Store a login");
  await submit(dialog, { registry, username: "robot", password: "mistyped" });
  await see("robot", row(registry));
  await test(/^Refused$/);
  await open("Replace", row(registry));
  await submit(dialog, { password: PASSWORD });
  await dialog.waitFor({ state: "hidden" });
  await test(/^Accepted$/);
}

async function keepAClusterDraft() {
  await follow("Clusters");
  await follow("default");
  const [description, applied] = [field("Description"), await field("Description").inputValue()];
  await description.fill("a draft");
  await follow("Users");
  await role("heading", "Users").waitFor();
  await page.goBack();
  assert.equal(await description.inputValue(), "a draft");
  await page.reload();
  assert.equal(await description.inputValue(), "a draft");
  await press("Discard");
  await page.getByText("Not applied yet").waitFor({ state: "hidden" });
  assert.equal(await description.inputValue(), applied);
}

async function openBadAddresses() {
  for (const path of [
    "users/abc",
    "users/999",
    "clusters/NaN",
    "clusters/999",
    "preheats/1e3",
    "preheats/999",
    "peers/one?cluster=x&name=a",
  ]) {
    await page.goto(`/console/${path}`);
    await role("heading", "Page not found").waitFor();
  }
}

async function resetAPassword() {
  await follow("Users");
  await petra.signIn("/console/", "petra", await secretOf("Reset password", {}, row("petra")));
}

/** The administrator has `job`, and a schedule of `app:1`. Petra has a schedule of `app:2`. */
async function beAPreheater(job) {
  const schedules = petra.role("region", "Schedules");
  await petra.follow("Preheats");
  await petra.role("button", "Pause", petra.row("app:2", schedules)).waitFor();
  await petra.row("app:1", schedules).waitFor();
  assert.equal(await petra.row("app:1", schedules).getByRole("button").count(), 0);
  await petra.follow(job.url);
  await petra.role("group", "State").waitFor();
  assert.equal(await petra.page.getByRole("button", { name: /Stop|Retry|Remove/ }).count(), 0);

  const menu = await petra.page.getByRole("navigation").getByRole("link").allInnerTexts();
  assert.deepEqual(menu, ["Images and models", "Preheats", "Tokens", "Account"]);
  // The loop also visits the addresses that it adds.
  const addresses = new Set([petra.page.url()]);
  for (const address of addresses) {
    await petra.page.goto(address);
    await petra.settle();
    assert.doesNotMatch(await petra.page.locator("h1").innerText(), /No access|Page not found/, address);
    for (const href of await petra.page.locator("a").evaluateAll((all) => all.map(({ href }) => href))) addresses.add(href);
  }
  await petra.page.goto("/console/users");
  await petra.role("heading", "No access").waitFor();
  await petra.see(/^Live$/);
  assert.deepEqual(await elsewhere("GET", "audits?actor=petra&status=403"), []);
}

async function readTheAudit(schedule) {
  await follow("Audit");
  for (const text of ["ldap:ann", "Change a user", /^petra$/]) await see(text, row("clusters: default → All clusters"));
  await see(/^Live$/);
  await petra.elsewhere("DELETE", `schedules/${schedule.id}`, undefined, 403);
  const refusal = row(`DELETE schedules/${schedule.id}`);
  await refusal.waitFor(BY_AN_EVENT);
  for (const text of ["petra", `${schedule.image} (ldap:ann)`, "Refused (403)"]) await see(text, refusal);
}

async function deleteAUserWithASchedule() {
  await follow("Users");
  await open("Delete", row("petra"));
  await see(`Schedules: ${registry}/app:2 (${YEARLY})`, dialog);
  await see(/^Sessions: [^(]+\([^)]+ \d\d:\d\d:\d\d\)/, dialog);
  await press("Delete", dialog);
  await row("petra").waitFor({ state: "hidden" });
  const left = (await elsewhere("GET", "schedules")).map(({ image }) => image);
  assert.deepEqual(left, [`${registry}/app:1`]);
}

await runAndExit(browser, async () => {
  await signInAtTheDirectory();
  await createAUserAfterAFieldError();
  await editAUserInAConflict();
  await editARoleInAConflict();
  await keepADialogThroughARestart();
  await testAndReplaceALogin();
  await keepAClusterDraft();
  await openBadAddresses();
  await resetAPassword();
  const schedule = await elsewhere("POST", "schedules", { cron: YEARLY, image: `${registry}/app:1` });
  await petra.elsewhere("POST", "schedules", { cron: YEARLY, image: `${registry}/app:2` });
  await beAPreheater(await elsewhere("POST", "jobs", { type: "preheat", args: { url: schedule.image } }));
  await readTheAudit(schedule);
  await deleteAUserWithASchedule();
});
