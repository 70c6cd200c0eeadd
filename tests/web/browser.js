// The system's Chromium under Playwright, and the checks that every page must pass.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import axe from "axe-core";
import { chromium } from "playwright-core";

/** @typedef {import("playwright-core").Page} Page */

/** Generous, because the machine may be loaded. */
export const TIMEOUT_MS = 60_000;

/** Retries `read` until it returns `expected`. That need not last, so it is not read again. */
export async function eventually(read, expected) {
  const deadline = Date.now() + TIMEOUT_MS;
  let actual = await read();
  while (actual !== expected && Date.now() < deadline) {
    await sleep(100);
    actual = await read();
  }
  assert.equal(actual, expected);
}

/** Starts a headless Chromium that resolves no name but `localhost`. */
export function launchBrowser() {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const executablePath = ["chromium", "chromium-browser", "google-chrome"]
    .flatMap((name) => folders.map((folder) => join(folder, name)))
    .find((path) => existsSync(path));
  assert.ok(executablePath, "Chromium is missing; ./tests/run says how to install it");
  const rules = "MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.*";
  // Without a graphics card, emulating one takes more processor time than drawing directly.
  const args = [`--host-resolver-rules=${rules}`, "--disable-gpu", "--disable-software-rasterizer"];
  return chromium.launch({ executablePath, args });
}

/**
 * Returns a list that fills with the page's uncaught exceptions and console errors, which include
 * violations of the content security policy. Failed requests are left out: tests cause them.
 * @param {Page} page
 */
export function collectErrors(page) {
  /** @type {string[]} */
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack ?? error.message));
  page.on("console", (message) => {
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) {
      errors.push(message.text());
    }
  });
  return errors;
}

/**
 * Fails if axe finds a violation on the page as it is now.
 * @param {Page} page
 */
export async function assertAccessible(page) {
  // Evaluated through the debugger, so the content security policy stays in force.
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
  /** @type {import("axe-core").Result[]} */
  const violations = await page.evaluate(
    "axe.run({ preload: false, resultTypes: ['violations'] }).then((result) => result.violations)",
  );
  const problems = violations.flatMap((violation) =>
    violation.nodes.map((node) => `${violation.id} at ${node.target}: ${node.failureSummary}`),
  );
  assert.deepEqual(problems, [], `${page.url()} is not accessible:\n${problems.join("\n")}`);
}
