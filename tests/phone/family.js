// The start of the stories that are not about signing up: users and their chat, made through the API.

import assert from "node:assert/strict";

import { FIRST_FEN, PASSWORD, PIN, Phone, callApi, newId } from "./phone.js";

const NAMES = { ann: "Ann", ben: "Ben", chen: "小陈" };

/** Calls the API, and fails if it refuses. */
async function prepare(url, path, fields, session = {}) {
  const reply = await callApi(url, path, fields, session);
  assert.ok(!reply.outcome, `${path}: ${JSON.stringify(reply)}`);
  return reply;
}

/** Returns the session of a new user with a payment password. */
async function signUp(url, username, recoveryCode) {
  const session = await prepare(url, "/api/sign-up", {
    name: NAMES[username],
    username,
    password: PASSWORD,
    recovery_code: recoveryCode,
    fund_fen: FIRST_FEN,
    device: "Phone",
  });
  await prepare(url, "/api/pay-password", { current_password: PIN, password: PIN }, session);
  return session;
}

function openSignedIn(browser, url, session) {
  const localStorage = [{ name: "session", value: JSON.stringify(session) }];
  const storageState = { cookies: [], origins: [{ origin: url, localStorage }] };
  return Phone.open(browser, url, { storageState });
}

/** A step that gives each of these users a phone. The first has made the chat that all are in. */
export function startAsFamily(owner, ...others) {
  return async function startAsFamily(world) {
    const { browser, url } = world;
    world.recoveryCode = newId();
    const sessions = { [owner]: await signUp(url, owner, world.recoveryCode) };
    // The first four digits of an id name its set.
    const chat = (world.chat = sessions[owner].user.slice(0, 4) + newId().slice(4));
    const created = await prepare(url, "/api/chats", { chat, name: "Family" }, sessions[owner]);
    const { invitation } = created;
    for (const username of others) {
      sessions[username] = await signUp(url, username, newId());
      await prepare(url, "/api/join", { chat, invitation }, sessions[username]);
    }
    for (const [username, session] of Object.entries(sessions)) {
      world[username] = await openSignedIn(browser, url, session);
      await world[username].isOn("Chats");
    }
  };
}
