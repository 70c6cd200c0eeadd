#!/usr/bin/env node
// Runs the program of this machine's architecture, and passes signals and its exit code on.
"use strict";

const { spawn } = require("node:child_process");
const { constants } = require("node:os");
const { findProgram } = require("./index.cjs");

const PARENT_CHECK_INTERVAL_MS = 200;

const child = spawn(findProgram(), process.argv.slice(2), { stdio: "inherit" });
for (const signal of /** @type {const} */ (["SIGINT", "SIGTERM", "SIGHUP"])) {
  process.on(signal, () => child.kill(signal));
}
child.on("exit", (code, signal) =>
  process.exit(signal ? 128 + constants.signals[signal] : Number(code)),
);

// npx starts this through a shell, which ends at SIGTERM without passing it on.
if (process.env.npm_command === "exec") {
  const parent = process.ppid;
  const check = setInterval(() => {
    if (process.ppid === parent) return;
    clearInterval(check);
    child.kill("SIGTERM");
  }, PARENT_CHECK_INTERVAL_MS);
}
