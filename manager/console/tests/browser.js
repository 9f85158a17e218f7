// Drives the console in Chromium, for the scripts that a Rust test starts.

import assert from "node:assert/strict";
import { once } from "node:events";
import { chromium } from "playwright-core";

/** Only a failure waits so long. */
export const PATIENCE_MS = 120_000;
/** Shorter than the interval at which a live page refreshes without an event. */
export const BY_AN_EVENT = { timeout: 45_000 };
/** The errors of all pages, and the findings that do not end a script. */
export const faults = [];

process.stdin.on("end", () => process.exit(1)).resume();

/** Has the Rust test carry out an order, and returns its answer. */
export async function rig(order) {
  console.log(order);
  return String(await once(process.stdin, "data"));
}

export const launch = (executablePath) => chromium.launch({ executablePath, args: ["--no-proxy-server"] });

/** Runs a script's steps, prints the faults, and ends the process. */
export async function runAndExit(browser, steps) {
  try {
    await steps();
  } catch (error) {
    faults.push(error.stack);
    for (const page of browser.contexts().flatMap((context) => context.pages()))
      faults.push(`${page.url()} shows:\n${await page.locator("body").innerText()}`);
  }
  await browser.close();
  faults.forEach((fault) => console.error(fault));
  process.exit(faults.length ? 1 : 0);
}

/** Opens a window with its own cookies and storage, and returns the actions on it. */
export async function openWindow(browser, baseURL) {
  const context = await browser.newContext({
    baseURL,
    ignoreHTTPSErrors: true,
    locale: "en-GB",
    reducedMotion: "reduce",
    viewport: { width: 1440, height: 900 },
  });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  page.on("pageerror", (error) => faults.push(error.message));
  page.on(
    "console",
    (line) => line.type() === "error" && !line.text().startsWith("Failed to load resource") && faults.push(line.text()),
  );
  return actionsOn(page);
}

function actionsOn(page) {
  const dialog = page.getByRole("dialog");
  const role = (kind, name, within = page) => within.getByRole(kind, { name, exact: true }).first();
  const see = (text, within = page) => within.getByText(text).first().waitFor();
  const row = (hasText, within = page) => within.getByRole("row").filter({ hasText });
  const field = (label, within = page) => within.getByLabel(label, { exact: true });
  const follow = (name) => role("link", name).click();
  const press = (name, within) => role("button", name, within).click();

  /** A dialog takes the focus a moment after it appears, which would interrupt typing. */
  async function open(button, within) {
    await press(button, within);
    await dialog.locator(":focus").waitFor();
  }

  async function submit(within, fields) {
    for (const [name, value] of Object.entries(fields)) await within.locator(`input[name=${name}]`).fill(value);
    await within.locator("[type=submit]").click();
  }

  async function secretOf(button, fields, within) {
    await open(button, within);
    await submit(dialog, fields);
    const secret = await dialog.locator("code").innerText();
    await press("Close");
    return secret;
  }

  async function signIn(path, name, password) {
    await page.goto(path);
    await submit(page, { name, password });
    await see(`${name} · d7y`);
  }

  /** Waits until the page has its data, and has stopped moving. */
  async function settle() {
    await page.locator("h1").waitFor();
    await page.waitForFunction(() => !document.querySelector("[aria-busy], [data-loading]") && !document.getAnimations().length);
  }

  /** Sends an API request in the window's session, without the console's knowledge. */
  async function elsewhere(method, path, body, expected = 200) {
    const [status, text] = await page.evaluate(fetchInSession, [method, path, JSON.stringify(body)]);
    assert.equal(status, expected, `${method} ${path}: ${text}`);
    return text && JSON.parse(text);
  }

  return { page, dialog, role, see, row, field, follow, press, open, submit, secretOf, signIn, settle, elsewhere };
}

async function fetchInSession([method, path, body]) {
  const { csrf_token } = JSON.parse(localStorage.getItem("d7y.session"));
  const headers = { "X-CSRF-Token": csrf_token, "Content-Type": "application/json" };
  const answer = await fetch(`/api/v1/${path}`, { method, headers, body });
  return [answer.status, await answer.text()];
}
