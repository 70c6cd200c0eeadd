// Requests to the node that serves this page.

import { useLayoutEffect, useRef, useState } from "./vendor/preact.js";

/** @type {Record<string, string>} */
const OUTCOMES = {
  refused: "Refused",
  "not-applied": "Nothing was changed",
  unknown: "The change may or may not have been made",
  unreachable: "The node does not respond",
};

/** @param {string} outcome a key of OUTCOMES @param {string} text */
const failure = (outcome, text) => new Error(`${OUTCOMES[outcome]}: ${text}`);

const AUTHORIZATION_KEY = "tercet-authorization";

/** The header with the key pair, or "" if there is none. */
let authorization = "";
try {
  authorization = sessionStorage.getItem(AUTHORIZATION_KEY) ?? "";
} catch {
  // Browsers that block storage throw on every access.
}

/** @param {string} value */
function setAuthorization(value) {
  authorization = value;
  try {
    if (value) sessionStorage.setItem(AUTHORIZATION_KEY, value);
    else sessionStorage.removeItem(AUTHORIZATION_KEY);
  } catch {
    // The key pair lasts until the page is reloaded.
  }
}

/** @type {(reason: string) => void} */
let sessionEndListener = () => {};

/** Sets the function that is called when a key pair is needed. @param {(reason: string) => void} listener */
export function onSessionEnd(listener) {
  sessionEndListener = listener;
}

/** @param {string} reason */
function endSession(reason) {
  setAuthorization("");
  sessionEndListener(reason);
}

/** @param {string} path @param {RequestInit} init @param {number} timeoutMs */
async function request(path, init, timeoutMs, sent = authorization) {
  // Without a valid response, the outcome of a change is unknown.
  const fallback = init.method === "POST" ? "unknown" : "unreachable";
  // The page's own URL may contain credentials, which fetch refuses.
  const url = `${location.origin}/console/api/${path}`;
  const headers = new Headers(init.headers);
  if (sent) headers.set("authorization", sent);
  let response, text;
  try {
    response = await fetch(url, { ...init, headers, signal: AbortSignal.timeout(timeoutMs) });
    text = await response.text();
  } catch (error) {
    throw failure(fallback, error.message);
  }
  // A late response to an earlier key pair must not end the current session.
  if (response.status === 401 && sent === authorization) {
    endSession(
      sent && "The key pair is no longer accepted, or the session has ended. Sign in again.",
    );
  }
  let body;
  try {
    body = JSON.parse(text);
  } catch {
    const isRefused = response.status >= 400 && response.status < 500;
    throw failure(isRefused ? "refused" : fallback, text.slice(0, 200) || response.statusText);
  }
  if (response.ok) return body;
  throw failure(body.error?.outcome ?? fallback, body.error?.text ?? response.statusText);
}

/** Reads. @param {string} path @param {Record<string, any>} [query] */
export function get(path, query = {}, timeoutMs = 4000) {
  return request(`${path}?${new URLSearchParams(query)}`, {}, timeoutMs);
}

/** Makes a change. @param {string} path @param {object} body */
export function post(path, body, sent = authorization) {
  const headers = { "content-type": "application/json" };
  return request(path, { method: "POST", headers, body: JSON.stringify(body) }, 12_000, sent);
}

/** Checks a key pair, and uses it for all later requests. @param {string} id @param {string} secret */
export async function signIn(id, secret) {
  const bytes = new TextEncoder().encode(`${id}:${secret}`);
  const value = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  await post("sign-in", {}, value);
  setAuthorization(value);
}

/** Forgets the key pair. The request only adds a line to the audit log, so it may fail. */
export function signOut() {
  post("sign-out", {}).catch(() => {});
  endSession("");
}

/**
 * Calls `load` at once and then every `intervalMs`, one call at a time. It starts again when a
 * dependency changes. After an error, `data` keeps the last result.
 * @param {() => Promise<any>} load @param {number} intervalMs @param {unknown[]} [dependencies]
 * @returns {{data?: any, error?: string}}
 */
export function usePolling(load, intervalMs, dependencies = []) {
  const [state, setState] = useState({});
  const latestLoad = useRef(load);
  latestLoad.current = load;
  // A layout effect ends at once with its component, so no poll follows a sign-out.
  useLayoutEffect(() => {
    let isStopped = false;
    let timer;
    async function poll() {
      const started = performance.now();
      const update = await latestLoad.current().then(
        (data) => ({ data, error: undefined }),
        (error) => ({ error: error.message }),
      );
      if (isStopped) return;
      setState((before) => ({ ...before, ...update }));
      timer = setTimeout(poll, Math.max(20, intervalMs - (performance.now() - started)));
    }
    poll();
    return () => {
      isStopped = true;
      clearTimeout(timer);
    };
  }, dependencies);
  return state;
}

/** A rate is the mean over this time. */
const RATE_WINDOW_MS = 5000;

/** Returns a function that takes each polled value of a named counter, and returns its rate. */
export function useRates() {
  const counters = useRef(new Map()).current;
  return (name, count) => {
    const now = performance.now();
    // A counter decreases when its queue was deleted and created again.
    const isRecent = (earlier) => now - earlier.time <= RATE_WINDOW_MS && earlier.count <= count;
    const values = [...(counters.get(name) ?? []).filter(isRecent), { time: now, count }];
    counters.set(name, values);
    return ((count - values[0].count) * 1000) / Math.max(1, now - values[0].time);
  };
}

/** The cluster of this page. Until a node has named it, its address stands for it. */
export const thisCluster = { name: location.host, url: location.origin };
