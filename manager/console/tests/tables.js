// A part of walk.js: a long table.

import assert from "node:assert/strict";
import { elsewhere } from "./clusters.js";

const [ROWS, AT_ONCE, PER_PAGE] = [1000, 5, 50];

/** Of all tables the one that gets the most rows in one answer. */
export async function pageThroughAThousandRows({ page, role, see, follow, press, judge }) {
  for (let left = ROWS - (await elsewhere(page, "GET", "join-tokens")).length; left > 0; left -= AT_ONCE)
    await Promise.all(
      Array.from({ length: Math.min(left, AT_ONCE) }, () =>
        elsewhere(page, "POST", "join-tokens", { cluster: "*", roles: ["node"] }),
      ),
    );
  const tokens = role("region", "Join tokens");
  const rows = tokens.locator("tbody tr");
  const timed = async (what, work) => {
    const began = performance.now();
    await work();
    console.error(`${ROWS} rows: ${what} in ${Math.round(performance.now() - began)} ms`);
  };
  await timed("shown", () => follow("Hosts").then(() => see("1,000 in total", tokens)));
  const first = await rows.first().elementHandle();
  assert.equal(await rows.count(), PER_PAGE);
  await timed("the last page", () => press(String(ROWS / PER_PAGE), tokens).then(() => first.waitForElementState("hidden")));
  assert.equal(await rows.count(), PER_PAGE);
  await judge("long-table");
}
