// Parts of walk.js: a long table, and tables in narrow windows.

import assert from "node:assert/strict";
import { faults } from "./browser.js";

const [ROWS, AT_ONCE, PER_PAGE] = [1000, 5, 50];
const NARROW_WIDTHS = [800, 1024, 1280];

/** Adds a fault for each width at which a button in a table's row needs sideways scrolling. Returns the number of buttons. */
export async function fitRowButtons(page, name) {
  const [buttons, usual] = [page.locator("tbody button"), page.viewportSize()];
  const count = await buttons.count();
  if (count === 0) return 0;
  for (const width of NARROW_WIDTHS) {
    await page.setViewportSize({ ...usual, width });
    const cut = await buttons.evaluateAll((all) =>
      all.flatMap((button) => {
        const [own, table] = [button, button.closest(".scroll")].map((element) => element.getBoundingClientRect());
        const fits = own.width > 0 && own.left >= table.left && Math.floor(own.right) <= Math.min(table.right, innerWidth);
        return fits ? [] : button.textContent;
      }),
    );
    if (cut.length > 0) faults.push(`${name} at ${width} px hides the buttons ${cut.join(", ")}`);
  }
  await page.setViewportSize(usual);
  return count;
}

/** Of all tables the one that gets the most rows in one answer. */
export async function pageThroughAThousandRows({ role, see, follow, press, elsewhere, judge }) {
  for (let left = ROWS - (await elsewhere("GET", "join-tokens")).length; left > 0; left -= AT_ONCE)
    await Promise.all(
      Array.from({ length: Math.min(left, AT_ONCE) }, () => elsewhere("POST", "join-tokens", { cluster: "*", roles: ["node"] })),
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
