// Parts of walk.js: events, clusters, hosts and settings.

import assert from "node:assert/strict";
import { BY_AN_EVENT } from "./browser.js";

export async function listen({ page, see, elsewhere }) {
  const [context, streams] = [page.context(), []];
  const count = (request) => request.url().endsWith("/live/events") && streams.push(request);
  await see(/^Live$/);
  const tab = await context.newPage();
  tab.on("request", count);
  await tab.goto("/console/registries");
  await see(/^Live$/, tab);
  await elsewhere("POST", "clusters", { name: "gpu" });
  await tab.getByRole("link", { name: "Peers" }).click();
  await tab.locator("option", { hasText: "gpu" }).waitFor({ state: "attached", ...BY_AN_EVENT });
  assert.equal(streams.length, 0, "the tabs of a browser share a stream");
  await tab.close();
}

export async function keepClusters({ page, dialog, role, see, follow, press, submit, elsewhere, judge, visit }) {
  await follow("Overview");
  await follow("gpu");
  await page.getByLabel("Networks").fill("10.7.0.0/16\n\n");
  await page.getByLabel("Allow preheats").uncheck();
  await page.getByLabel("proxy.block").fill("^https://bad\\.example/\n");
  await press("Add", role("group", "applications"));
  await page.getByLabel("applications 1 name").fill("training");
  await page.getByLabel("applications 1 priority").selectOption("low");
  const path = `clusters/${page.url().split("/").at(-1)}`;
  await elsewhere("PATCH", path, { bio: "theirs", scopes: { cidrs: ["10.9.0.0/16"], idc: "fra1" } });
  await see("theirs");
  await judge("cluster-edited");
  await press("Review changes");
  await see("scopes.cidrs: not set → 10.7.0.0/16");
  await press("Apply");
  await see("Another user has made the changes below");
  await see("bio: not set → theirs");
  await see("scopes.cidrs: 10.9.0.0/16 → 10.7.0.0/16,10.9.0.0/16");
  await judge("cluster-difference");
  await press("Apply");
  await dialog.waitFor({ state: "hidden" });
  const { bio, scopes, preheats, peer_cluster_config: keys } = await elsewhere("GET", path);
  assert.deepEqual([bio, scopes.idc, scopes.cidrs, preheats], ["theirs", "fra1", ["10.7.0.0/16", "10.9.0.0/16"], false]);
  assert.deepEqual(JSON.parse(keys.applications), [{ name: "training", priority: "low" }]);
  assert.deepEqual(JSON.parse(keys["proxy.block"]), ["^https://bad\\.example/"]);

  await follow("Overview");
  await follow("Which cluster would a node get?");
  await see("default (chosen)");
  await submit(page, { ip: "10.7.1.2" });
  await see("gpu (chosen)");
  await visit("which-cluster");
  await follow("Overview");
  await follow("gpu");
  await press("Delete cluster");
  await press("Delete cluster", dialog);
  await role("heading", "Overview").waitFor();
  await role("link", "gpu").waitFor({ state: "hidden" });
}

export async function keepHosts({ dialog, role, see, row, follow, press, secretOf, elsewhere, visit }) {
  await follow("Hosts");
  assert.match(await secretOf("New join token", { name: "node-9" }), /^d7yj_/);
  await press("Revoke", row("node-9"));
  await press("Revoke", dialog);
  await row("node-9").waitFor({ state: "hidden" });
  await elsewhere("POST", "join-tokens", { roles: ["seed"], cluster: "*", uses: 4242 });
  await row("4242").waitFor(BY_AN_EVENT);
  await visit("hosts");
  await follow("Settings");
  await see("SQLite", role("group", "Database"));
  await see("***", row("initialRootPassword"));
  await visit("settings");
}

export async function seeAnIllDatabase({ page, see, judge }) {
  const message = "the database is read-only";
  await page.route("**/api/v1/**", (route) => route.fulfill({ status: 503, json: { message } }));
  await page.goto("/console/peers");
  await see(message);
  await judge("no-database");
  await page.unrouteAll();
  await see(/^Live$/);
  await page.getByText(message).first().waitFor({ state: "hidden" });
}
