// What the helpers for Vitest and Jest share.
"use strict";

const { Server } = require("./index.cjs");

/** These would select other credentials than the server's. */
const OTHER_CREDENTIALS = {
  AWS_PROFILE: undefined,
  AWS_DEFAULT_PROFILE: undefined,
  AWS_SESSION_TOKEN: undefined,
  AWS_CREDENTIAL_EXPIRATION: undefined,
};
/** Longer than the default of a hook, for a busy machine. */
const START_TIMEOUT_MS = 60_000;

/** Sets variables, and removes those that are undefined. Returns their former values. */
function setEnvironment(variables) {
  const former = {};
  for (const [name, value] of Object.entries(variables)) {
    former[name] = process.env[name];
    if (value === undefined) delete process.env[name];
    else process.env[name] = value;
  }
  return former;
}

/** Registers the hooks of a server with a test runner. */
function registerServer({ beforeAll, beforeEach, afterAll }, args) {
  let server;
  let formerEnvironment = {};
  beforeAll(async () => {
    server = await Server.start(...args);
    formerEnvironment = setEnvironment({ ...OTHER_CREDENTIALS, ...server.environment });
  }, START_TIMEOUT_MS);
  beforeEach(async () => {
    await server?.reset();
  });
  afterAll(async () => {
    setEnvironment(formerEnvironment);
    await server?.stop();
    server = undefined;
  });

  function running() {
    if (!server) throw new Error("the server of useTercet() only runs during tests and hooks");
    return server;
  }
  return {
    get endpointUrl() {
      return running().endpointUrl;
    },
    get grpcAddress() {
      return running().grpcAddress;
    },
    get environment() {
      return running().environment;
    },
    now: () => running().now(),
    advance: (duration) => running().advance(duration),
    reset: () => running().reset(),
  };
}

module.exports = { registerServer };
