// Tercet's test server for Node.js. index.d.cts documents it.
"use strict";

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { existsSync } = require("node:fs");
const { Agent, request } = require("node:http");
const { join } = require("node:path");
const { createInterface } = require("node:readline");
const { json } = require("node:stream/consumers");

const MILLISECONDS_IN = {
  weeks: 604_800_000,
  days: 86_400_000,
  hours: 3_600_000,
  minutes: 60_000,
  seconds: 1_000,
  milliseconds: 1,
};
/** How much of the server's log is kept for the reason of a failed start. Units: characters. */
const KEPT_LOG = 10_000;

function findProgram() {
  const platform = `${process.platform}-${process.arch}`;
  const path = join(__dirname, platform, "bin", "tercet");
  if (!existsSync(path)) throw new Error(`this package has no tercet for ${platform}`);
  return path;
}

function toMilliseconds(duration) {
  const parts = Object.entries(duration ?? {});
  const total = parts.reduce((sum, [unit, count]) => sum + count * MILLISECONDS_IN[unit], 0);
  if (parts.length === 0 || !(total >= 0)) {
    const units = Object.keys(MILLISECONDS_IN).join(", ");
    throw new RangeError(`give a duration ahead, such as { days: 3 }, in ${units}`);
  }
  return Math.ceil(total);
}

class Server {
  #process;
  #watcher;
  #closed;
  endpointUrl = "";
  grpcAddress = "";

  /** @param {string[]} args */
  constructor(args) {
    const variables = Object.entries(process.env);
    const env = Object.fromEntries(variables.filter(([name]) => !name.startsWith("TERCET_DEV_")));
    const options = ["dev", "--port", "0", "--output", "json", ...args];
    this.#process = spawn(findProgram(), options, { env, stdio: ["ignore", "pipe", "pipe"] });
    this.#closed = once(this.#process, "close");
    // If this process is killed, the pipe closes and the shell stops the server.
    const watch = ["-c", `read _; kill ${this.#process.pid}`];
    this.#watcher = spawn("/bin/sh", watch, { stdio: ["pipe", "ignore", "ignore"] });
    this.#process.on("exit", () => this.#watcher.kill("SIGKILL"));
  }

  static async start(...args) {
    const server = new Server(args);
    let log = "";
    server.#process.stderr.on("data", (text) => (log = (log + text).slice(-KEPT_LOG)));
    const firstLine = once(createInterface(server.#process.stdout), "line");
    const [line] = await Promise.race([firstLine, server.#closed.then(() => [])]);
    if (!line) throw new Error(`tercet dev did not start: ${log.trim()}`);
    const addresses = JSON.parse(line);
    server.endpointUrl = addresses.http;
    server.grpcAddress = addresses.grpc;
    return server;
  }

  get environment() {
    return {
      AWS_ENDPOINT_URL_SQS: this.endpointUrl,
      AWS_ENDPOINT_URL_SNS: this.endpointUrl,
      AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: "false",
      AWS_ACCESS_KEY_ID: "AKIDlocal",
      AWS_SECRET_ACCESS_KEY: "local",
      AWS_REGION: "us-east-1",
      AWS_DEFAULT_REGION: "us-east-1",
      TERCET_SERVER: this.grpcAddress,
    };
  }

  now() {
    return this.#control("GET", "clock");
  }

  async advance(duration) {
    const ms = toMilliseconds(duration);
    return this.#control("POST", `clock/advance?by=${Math.floor(ms / 1000)}s${ms % 1000}ms`);
  }

  async reset() {
    await this.#control("POST", "reset");
  }

  async #control(method, route) {
    // A test may have replaced `fetch`, or given the global agent a proxy.
    const call = request(`${this.endpointUrl}/_tercet/${route}`, { method, agent: new Agent() });
    const [response] = await once(call.end(), "response");
    const answer = /** @type {{ now: string, error?: string }} */ (await json(response));
    if (answer.error) throw new Error(answer.error);
    return new Date(answer.now);
  }

  async stop() {
    this.#process.kill();
    await this.#closed;
  }
}

module.exports = { Server, findProgram };
