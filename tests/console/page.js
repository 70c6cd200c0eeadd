// The console in Chromium, for scripts with the arguments TERCET CLUSTER_DIR [SCREENSHOT_DIR].
//
// The cluster has three nodes and no queues.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";

import { TIMEOUT_MS, assertAccessible, collectErrors, launchBrowser } from "../web/browser.js";

const [program, clusterDir, screenshotDir] = process.argv.slice(2);
export const DESKTOP = { width: 1180, height: 900 };
export const PHONE = { width: 390, height: 844 };

/** Runs `tercet` on the cluster, and returns its JSON output. @param {...string} args */
export async function tercet(...args) {
  const { stdout } = await promisify(execFile)(program, [
    ...args,
    "--dir",
    clusterDir,
    "-o",
    "json",
  ]);
  return JSON.parse(stdout);
}

export const address = JSON.parse(readFileSync(join(clusterDir, "cluster.json"), "utf8")).queue[0]
  .http;
export const browser = await launchBrowser();
export const page = await browser.newPage({ viewport: DESKTOP, reducedMotion: "reduce" });
page.setDefaultTimeout(TIMEOUT_MS);
const errors = collectErrors(page);
export const dialog = page.getByRole("dialog");

export const expectText = (text) => page.getByText(text).first().waitFor();
export const expectHeading = (name) =>
  page.getByRole("heading", { name, exact: true, level: 1 }).waitFor();
export const expectHealth = (text) =>
  page.getByRole("status", { name: "Health" }).getByText(text).waitFor();
export const press = (name) => page.getByRole("button", { name, exact: true }).first().click();
export const follow = (name) => page.getByRole("link", { name, exact: true }).first().click();
export const open = (...segments) =>
  page.evaluate((hash) => (location.hash = hash), `#/${segments.join("/")}`);

/** Fills fields of the open dialog by their labels, and presses one of its buttons. */
export async function submit(button, fields = {}) {
  for (const [label, value] of Object.entries(fields)) {
    const field = dialog.getByLabel(new RegExp(`^\\s*${label}`));
    if (value.option) await field.selectOption(value.option);
    else await (value === true ? field.check() : field.fill(value));
  }
  await dialog.getByRole("button", { name: button, exact: true }).click();
}

export async function closeDialog() {
  await page.keyboard.press("Escape");
  await dialog.waitFor({ state: "detached" });
}

/** Checks the page with axe. @param {string} name */
export async function check(name) {
  await assertAccessible(page);
  if (screenshotDir) await page.screenshot({ path: join(screenshotDir, `${name}.png`) });
}

/** Runs the steps, none of which may cause an error in the page, and closes the browser. */
export async function runSteps(steps) {
  try {
    for (const step of steps) {
      console.log(step.name);
      await step();
      assert.deepEqual(errors, []);
    }
  } catch (error) {
    console.error(errors.join("\n"), await page.locator("body").innerText());
    throw error;
  } finally {
    await page.unrouteAll({ behavior: "ignoreErrors" });
    await browser.close();
  }
}
