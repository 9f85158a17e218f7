// Run by tests/e2e/privileged/console.rs, which has the cluster. With D7Y_SCREENSHOTS=DIRECTORY it keeps a picture of each page.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { AxeBuilder } from "@axe-core/playwright";
import { PATIENCE_MS, faults, launch, openWindow, rig, runAndExit } from "./browser.js";
import { keepClusters, keepHosts, listen, seeAnIllDatabase } from "./clusters.js";
import { fillPreheat, loseTheScheduler, operate, retry, scheduleAMissingTag } from "./operations.js";
import { fitRowButtons, pageThroughAThousandRows } from "./tables.js";

const [executablePath, baseURL, image] = process.argv.slice(2);
const { D7Y_PASSWORD, D7Y_SCREENSHOTS } = process.env;

const browser = await launch(executablePath);
const ui = { ...(await openWindow(browser, baseURL)), image, judge, visit, checkRowButtons };
const { page, dialog, role, see, row, follow, press, open, submit, secretOf, settle } = ui;
const [visited, withRowButtons] = [new Map(), new Set()];

/** The audit is most of this test's CPU time, so only `cargo xtask test --full` runs it on every view. */
const AUDIT_EVERY = process.env.D7Y_TEST_FULL_SIZE ? 1 : 10;
let judged = 0;

async function auditAccessibility(name) {
  const { violations } = await new AxeBuilder({ page })
    .setLegacyMode()
    .options({ preload: false, resultTypes: ["violations"] })
    .analyze();
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  faults.push(...serious.map(({ id, nodes: [first] }) => `${name}: ${id}: ${first.html} ${first.failureSummary}`));
}

/** What holds for every page. */
async function judge(name) {
  await settle();
  if (judged++ % AUDIT_EVERY === 0) await auditAccessibility(name);
  if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth))
    faults.push(`${name} is wider than the screen`);
  if (!D7Y_SCREENSHOTS) return;
  await page.evaluate(() => scrollTo(0, 0));
  // The navigation is as high as the window, so the window gets the height of the page.
  const viewport = page.viewportSize();
  await page.setViewportSize({ ...viewport, height: await page.evaluate(() => document.documentElement.scrollHeight) });
  await page.screenshot({ path: `${D7Y_SCREENSHOTS}/${name}.png`, caret: "initial" });
  await page.setViewportSize(viewport);
}

async function checkRowButtons(name) {
  if ((await fitRowButtons(page, name)) > 0) withRowButtons.add(name);
}

async function visit(name) {
  visited.set(name, page.url());
  await judge(name);
  await checkRowButtons(name);
}

async function signInByADeepLink() {
  await page.goto("/console/peers?search=node-");
  await submit(page, { name: "root", password: "not the password" });
  await see("user or password is wrong");
  await judge("sign-in");
  await submit(page, { password: D7Y_PASSWORD });
  await see("Healthy", row("node-1"));
  await see("Healthy", row("node-2"));
  assert.equal(await row("Seed").count(), 0);
  await page.getByLabel("Search").fill("");
  await see("Healthy", row("Seed"));
  await visit("peers");
}

async function seeWhyAStartWasSlow() {
  await follow("node-1");
  await see("This host has not been checked yet", role("region", "Host checks"));
  await page.goBack();
  await follow("node-2");
  await see(/\d+ reads waited.*; 0 failed/);
  await see(/^\/\S+ ((node|seed) · [\d.]+:\d+|origin)/);
  await see(/MB since it started/);
  await see("OK", row("Snapshotter"));
  for (const check of ["kernel.fuse", "containerd.running", /^registry/]) await see("OK", row(check));
  await see("Kept while in use", role("region", "Layers and files"));
  await visit("peer");
  await role("region", "Layers and files").getByRole("link").first().click();
  await see("node-1", role("region", "Peers that have it"));
  await see("Kept while in use", role("region", "Eviction"));
  await visit("task");
}

async function preheat() {
  await follow("Images and models");
  await see("Nothing has been preheated yet.");
  await see(/\/app$/, role("region", "Cached"));
  await submit(page, { name: `${image}-absent` });
  await page.getByRole("alert").waitFor();
  await submit(page, { name: image });
  await see("complete: 0,");
  await judge("image");
  await follow("Preheat it");
  await press("Estimate");
  await see("Peers: 3.");
  await visit("new-preheat");
  await press("Start");
  await see("3 / 3");
  await see(/^Done$/, role("group", "State"));
  await visit("preheat");
  await follow("Show current copies");
  await see("complete: 3,");
  await row(/node-1.* agoKept for a rollout until /).waitFor();
  await visit("preheated");
  await follow("Images and models");
  await see(image, role("region", "Preheated"));
  await visit("contents");
  await follow("Preheats");
  await see(/^Done$/, row(image));
  await visit("preheats");
}

async function retryAndSchedule() {
  await fillPreheat(ui, "127.0.0.1:1/ABSENT", "ips");
  await page.getByLabel("Addresses or names").fill("nobody");
  await press("Start");
  await see("is not the name of an image");
  await page.getByPlaceholder("registry.example/app:1.2").fill("s3://bucket/model");
  await page.getByText("is not the name of an image").waitFor({ state: "hidden" });
  await press("Start");
  await see("the manager can look up only hf://ORG/NAME");
  await fillPreheat(ui, image.replace(/[^/]*$/, "absent:1"), "count");
  await press("Start");
  await see("1 of the nodes");
  await retry(ui);
  await fillPreheat(ui, "registry.example/nightly:1");
  await page.getByLabel("Node selector").fill("accelerator in (a, b)");
  await page.getByLabel("Times (UTC)").fill("0 3 1 1 *");
  await press("Schedule");
  await press("Pause", row("nightly"));
  await press("Pause", dialog);
  await see("Paused", row("nightly"));
  await see("accelerator in (a, b)", row("nightly"));
  await visit("schedules");
}

/** The counts are those of the registry, of the images' manifests, and of du. The figures lag by a heartbeat and a survey. */
async function compareWithIndependentCounts() {
  for (const deadline = Date.now() + PATIENCE_MS; ; await page.waitForTimeout(1000)) {
    const [sent, plain, disks] = JSON.parse(await rig("count"));
    const expected = [Math.floor(100 - (100 * sent) / plain), sent / 1e6, plain / 1e6, disks / 1e6, 2, 1, 1, 0];
    const texts = await Promise.all(["Registry traffic saved", "Cache", "Nodes"].map((name) => role("group", name).innerText()));
    const shown = texts.join(" ").match(/\d[\d.]*/g);
    if (expected.every((count, place) => Math.abs(shown[place] - count) <= 0.03 * count)) return;
    assert(Date.now() < deadline, `the overview shows ${shown}, and the counts are ${expected}`);
  }
}

async function configure() {
  await follow("Overview");
  await compareWithIndependentCounts();
  await rig("kill a snapshotter");
  await see(/^2 in total; median [≤>] \d/, role("region", "Cold starts"));
  await visit("overview");
  await follow("The slowest nodes");
  await see(/^[≤>] \d/, page.locator("tbody tr").first());
  await page.goBack();
  await follow("default");
  const set = async (value) => {
    await page.getByLabel("rates.upload").fill(value);
    await press("Review changes");
    await see(`rates.upload: not set → ${value}`);
    await press("Apply");
  };
  await set("1KiB");
  await see("must be at least 1MiB");
  await press("Close");
  await set("200MiB");
  await dialog.waitFor({ state: "hidden" });
  await visit("cluster");
  await follow("Registries");
  await open("Store a login");
  await submit(dialog, { registry: "registry.example", username: "robot", password: D7Y_PASSWORD });
  await row("registry.example").waitFor();
  await visit("registries");
}

async function keepTokens() {
  await follow("Tokens");
  const name = "<img src=x onerror=alert(1)>";
  const headers = { Authorization: `Bearer ${await secretOf("New token", { name })}` };
  const status = (path) =>
    page.evaluate(
      async ([path, headers]) => (await fetch(`/api/v1/${path}`, { headers, credentials: "omit" })).status,
      [path, headers],
    );
  assert.deepEqual([await status("jobs"), await status("users")], [200, 403]);
  await press("Revoke", row(name));
  await judge("dialog");
  await press("Revoke", dialog);
  await row(name).waitFor({ state: "hidden" });
  assert.equal(await status("jobs"), 401);
  await visit("tokens");
}

async function readTheAudit() {
  await follow("Audit");
  await see("peers.rates.upload: not set → 200MiB");
  await see("403", row("GET users"));
  await visit("audit");
  for (const [link, button, word] of [
    ["Audit", "Export", "registry.example"],
    ["Overview", "Support bundle", "node-2"],
  ]) {
    await follow(link);
    await press(button);
    const [file] = await Promise.all([page.waitForEvent("download"), press("Download")]);
    const text = readFileSync(await file.path(), "utf8");
    assert(text.includes(word) && !text.includes(D7Y_PASSWORD) && !/d7yj?_(?!manager_)/.test(text), text);
  }
}

async function restartTheSnapshotter() {
  await follow("Overview");
  await see("d7y-snapshotter is not running");
  await rig("start the snapshotter");
  await page.getByText("d7y-snapshotter is not running").waitFor({ state: "hidden" });
}

async function outliveFaults() {
  await follow("Overview");
  await page.evaluate(() => (window.isTheSamePage = true));
  await rig("kill the manager");
  await see("The manager does not answer.");
  await see("Refreshing every 3 s");
  await judge("no-manager");
  await rig("start the manager");
  await see(/^Live$/);
  await rig("kill the seed");
  await see("Start d7y-peer with role: seed");
  await see(/[\d.]+ MB read from origins/);
  await see(/offline since 2/);
  await judge("no-seed");
  await follow("Peers");
  await see("Offline since", role("region", "Offline"));
  await judge("offline");
  await press("Forget");
  await press("Forget", dialog);
  await role("region", "Offline").waitFor({ state: "hidden" });
  assert(await page.evaluate(() => window.isTheSamePage));
}

async function lookInChineseInTheDarkOnAPhone() {
  await press("Dark");
  await press("中文");
  await role("button", "English").waitFor();
  await page.setViewportSize({ width: 390, height: 844 });
  for (const [name, url] of visited) {
    await page.goto(url);
    await judge(`${name}-phone`);
    const isCut = () => [...document.querySelectorAll(".scroll:has(.stacked)")].some((box) => box.scrollWidth > box.clientWidth);
    if (await page.evaluate(isCut)) faults.push(`a table of ${name} is wider than a phone`);
  }
  await press("English");
  await role("button", "中文").waitFor();
  await page.setViewportSize({ width: 1440, height: 900 });
}

async function beAGuest(password) {
  await press("Sign out");
  await submit(page, { name: "ann", password });
  await see("ann · d7y");
  await follow("Preheats");
  await row(image).first().waitFor();
  assert.equal(await page.getByRole("link", { name: /New preheat|Audit/ }).count(), 0);
  await follow("Account");
  await open("Change password");
  await submit(dialog, { old_password: password, new_password: D7Y_PASSWORD, again: D7Y_PASSWORD });
  await role("heading", "Sign in").waitFor();
}

await runAndExit(browser, async () => {
  await signInByADeepLink();
  await seeWhyAStartWasSlow();
  await preheat();
  await retryAndSchedule();
  await scheduleAMissingTag(ui);
  await configure();
  for (const part of [listen, keepClusters, keepHosts, seeAnIllDatabase]) await part(ui);
  await keepTokens();
  await follow("Users");
  const password = await secretOf("New user", { name: "ann" });
  for (const verb of ["Disable", "Enable"]) {
    await press(verb, row("ann"));
    await press(verb, dialog);
    await see(`${verb}d`, row("ann"));
  }
  await visit("users");
  for (const name of ["Clusters", "Roles", "Providers"]) {
    await follow(name);
    await role("heading", name).waitFor();
    await visit(name.toLowerCase());
  }
  await follow("Account");
  await see("Current session");
  await visit("account");
  await readTheAudit();
  await lookInChineseInTheDarkOnAPhone();
  await restartTheSnapshotter();
  await operate(ui);
  for (const name of ["contents", "schedules", "registries", "hosts", "tokens", "users", "roles", "offline"])
    assert(withRowButtons.has(name), `${name} had no buttons to check in narrow windows`);
  await outliveFaults();
  await loseTheScheduler(ui);
  await pageThroughAThousandRows(ui);
  await beAGuest(password);
});
