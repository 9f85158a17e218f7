// Parts of walk.js: the console's reports on slow, stopped and partial jobs, and on missing daemons.

import assert from "node:assert/strict";
import { openWindow, rig } from "./browser.js";

/** The registry has the tag `slow` beside the image's own. */
const tagged = (image, tag) => image.replace(/:[^:]*$/, tag && `:${tag}`);
const CAUSE = /^Unknown: (No scheduler|A scheduler is unreachable)$/;

export async function fillPreheat({ page, follow }, name, where = "all_peers") {
  await follow("Preheats");
  await follow("New preheat");
  await page.getByPlaceholder("registry.example/app:1.2").fill(name);
  await page.getByLabel("Where").selectOption(where);
}

export async function retry({ page, dialog, press }) {
  await press("Retry");
  const ended = page.url();
  await press("Retry", dialog);
  await page.waitForURL((url) => url.href !== ended);
}

/** Its first run is up to a minute away, so the walk goes on before `operate` looks at the outcome. */
export async function scheduleAMissingTag(ui) {
  await fillPreheat(ui, tagged(ui.image, "missing"));
  await ui.page.getByLabel("Times (UTC)").fill("* * * * *");
  await ui.press("Schedule");
  await ui.row(":missing", ui.role("region", "Schedules")).waitFor();
}

/** Needs the seed and both nodes healthy, and leaves them so. */
export async function operate(ui) {
  for (const part of [seeAFailedSchedule, estimateAsAPreheater, stopASlowPreheat, moveATag, missANode, removeTheImage])
    await part(ui);
}

async function seeAFailedSchedule({ dialog, role, see, row, follow, press }) {
  await follow("Preheats");
  const schedule = row(":missing", role("region", "Schedules"));
  for (const text of [/^Failed$/, /^job \d+: .+/, "Platform: each node's own", "All clusters", /^root$/])
    await see(text, schedule);
  await press("Delete", schedule);
  await press("Delete", dialog);
  await dialog.waitFor({ state: "hidden" });
  await schedule.waitFor({ state: "hidden" });
}

async function estimateAsAPreheater(root) {
  const { page, image } = root;
  const estimate = async (ui) => {
    await fillPreheat(ui, image);
    await ui.field("Cluster").selectOption("default");
    await ui.press("Estimate");
    return ui.page.getByRole("alert").innerText();
  };
  const { password } = await root.elsewhere("POST", "users", { name: "petra", role: "preheater" });
  const petra = await openWindow(page.context().browser(), new URL(page.url()).origin);
  await petra.signIn("/console/images", "petra", password);
  await petra.row(image).waitFor();
  assert.equal(await petra.row(image).getByRole("button").count(), 0, "she may not remove root's image");
  const [ofRoot, ofPetra] = [await estimate(root), await estimate(petra)];
  assert.match(ofRoot, /^Layers: 2, [\d.]+ MB\. Peers: 3\. Up to about [\d.]+ MB /);
  assert.equal(ofPetra, ofRoot);
  await petra.page.context().close();
}

async function stopASlowPreheat(ui) {
  const { dialog, role, see, row, follow, press } = ui;
  const [slow, present] = [tagged(ui.image, "slow"), role("group", "On the peers")];
  await fillPreheat(ui, slow);
  await rig("slow the registry down");
  await press("Start");
  await rig("wait for the slow download");
  await see(/^of [\d.]+ MB$/, present);
  const first = await present.getByText(/^[\d.]+ [kM]B$/).innerText();
  await present.getByText(first, { exact: true }).waitFor({ state: "hidden" });
  await see(/^[\d.]+ [kM]B\/s$/, role("group", "Rate"));
  await see(/^Time left: [\d,.]+ s$/, role("group", "Rate"));
  await see(/^[\d.]+ s$/, role("group", "Duration"));
  await press("Stop");
  await press("Stop", dialog);
  await see(/^Stopped$/, role("group", "State"));
  await rig("check that the slow download ends early");
  await follow("Preheats");
  await see(/^Stopped$/, row(slow));
}

async function lookUp({ page, role, follow, submit }, name) {
  await follow("Images and models");
  await role("heading", "Images and models").waitFor();
  await submit(page, { name });
  await page.waitForURL((url) => url.searchParams.get("name") === name);
}

async function moveATag(ui) {
  const { page, role, see, image } = ui;
  await lookUp(ui, tagged(image, ""));
  for (const name of [image, tagged(image, "slow")]) await see(name, role("region", "Preheated"));
  await rig("move the tag");
  const seeTheMove = async () => {
    await see(/^This tag has moved\. At its last preheat it had the digest \w{12}\.$/);
    await see("The current image has not been preheated.");
    await see("complete: 0,");
  };
  await lookUp(ui, image);
  await seeTheMove();
  await page.reload();
  await seeTheMove();
}

async function missANode(ui) {
  const { page, role, see, row, follow, press, checkRowButtons, image } = ui;
  await follow("Peers");
  await follow("node-2");
  await see(/^OK$/, row("Health", role("region", "Checks")));
  await rig("kill a node");
  await see("Offline since", role("region", "State"));
  assert.equal(await page.getByText(/^OK$/).count(), 0);

  await fillPreheat(ui, image);
  await press("Start");
  await see(/^Partly done$/, role("group", "State"));
  await see("2 / 3", role("group", "Peers done"));
  await see("Offline since", row("node-2", role("region", "Not reached")));
  await follow("Preheats");
  await see(/^root$/, row("Partly done, 1 missed"));
  await follow("Peers");
  await role("button", "Forget", row("node-2")).waitFor();
  await checkRowButtons("offline");

  await rig("start the node");
  await follow("Preheats");
  await role("link", image, row("Partly done, 1 missed")).click();
  await retry(ui);
  await see(/^Done$/, role("group", "State"));
  await see(/^Done$/, row("node-2", role("region", "Progress")));
  await see("Named peers: 1", role("group", "Peers done"));
  await see("Started by root");
}

async function removeTheImage(ui) {
  const { page, dialog, role, see, row, field, press, open, image } = ui;
  await lookUp(ui, image);
  await see("complete: 3,");
  await open("Remove", row(image, role("region", "Preheated")));
  const cluster = field("Cluster", dialog);
  await cluster.locator("option:checked", { hasText: "default" }).waitFor({ state: "attached" });
  await cluster.selectOption("All clusters");
  assert.equal(await cluster.inputValue(), "");
  await press("Remove", dialog);
  await page.getByRole("heading", { name: /^Removal \d+$/ }).waitFor();
  await see(/^Done$/, role("group", "State"));
  await see(/^[\d.]+ MB$/, role("group", "Freed"));
  await lookUp(ui, image);
  await see("complete: 0,");
}

/** The scheduler stays away. */
export async function loseTheScheduler(ui) {
  const { page, see, follow, image } = ui;
  await follow("Peers");
  await rig("kill the scheduler");
  await see(CAUSE);
  assert.equal(await page.getByText("d7y setup node").count(), 0);
  const unknown = page.getByRole("row").filter({ hasText: "Unknown: No scheduler" });
  await unknown.first().waitFor();
  assert.equal(await unknown.getByRole("button", { name: "Forget" }).count(), 0);
  await lookUp(ui, image);
  await see(/^Not all copies can be counted: .*scheduler/);
  await see("complete: Unknown, partial: Unknown");
}
