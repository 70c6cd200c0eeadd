// Calls to the server. A call without a final result is repeated with the same ids.

import { isOffline, session, showToast, waitingCalls } from "./state.js";
import { ERROR, errorText } from "./text.js";

/** Timeout of one attempt. The server's own timeouts are shorter. */
const ATTEMPT_MS = 12_000;
const READ_TIMEOUT_MS = 15_000;
const BACKOFF_FIRST_MS = 250;
const MAX_BACKOFF_MS = 4000;
const MAX_RETRY_BUDGET = 20;
/** In a peak the server keeps the user's place in line. What the user has asked for waits this long. */
const MAX_WAIT_IN_LINE_MS = 300_000;

/** Retries that all calls of the page share. It refills by one a second. */
const retryBudget = { left: MAX_RETRY_BUDGET, at: performance.now() };

export class ApiError extends Error {
  /** @param {any} body of the response; null: there was none */
  constructor(body) {
    super(body?.text ?? "no response");
    /** @type {"refused" | "not-applied" | "unknown"} */
    this.outcome = body?.outcome ?? "unknown";
    /** @type {number | null} */
    this.refusal = body?.refusal ?? null;
    /** @type {number | null} */
    this.retryAfterMs = body?.retry_after_ms ?? null;
    /** Whether this attempt or an earlier one of the call may have been applied. */
    this.mayHaveHappened = this.outcome === "unknown";
    this.hasLeftLine = false;
  }
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Half of the delay is random, so that phones that failed together do not retry together. */
export function backoffMs(failures) {
  const delay = Math.min(BACKOFF_FIRST_MS * 2 ** failures, MAX_BACKOFF_MS);
  return (delay * (1 + Math.random())) / 2;
}

/** Waits as long as the server has said, and shows that. Returns false if the user leaves the line. */
export async function waitInLine(ms, path = "", mayHaveHappened = false) {
  const call = { until: Date.now() + ms, path, mayHaveHappened, leave() {} };
  const hasStayed = await new Promise((resolve) => {
    call.leave = () => resolve(false);
    setTimeout(resolve, ms, true);
    waitingCalls.set([...waitingCalls.value, call]);
  });
  waitingCalls.set(waitingCalls.value.filter((other) => other !== call));
  return hasStayed;
}

function takeRetry() {
  const now = performance.now();
  retryBudget.left = Math.min(MAX_RETRY_BUDGET, retryBudget.left + (now - retryBudget.at) / 1000);
  retryBudget.at = now;
  if (retryBudget.left < 1) return false;
  retryBudget.left -= 1;
  return true;
}

/** Signs out locally, unless another session has begun since `ended` was used. */
export function handleEndedSession(ended) {
  if (!ended || session.value?.token !== ended.token) return;
  session.set(null);
  showToast(errorText({ refusal: ERROR.sessionEnded }));
}

async function attempt(method, path, fields, caller) {
  const all = caller ? { user: caller.user, ...fields } : fields;
  const headers = new Headers(caller ? { authorization: `Bearer ${caller.token}` } : {});
  if (method === "POST") headers.set("content-type", "application/json");
  const response = await fetch(method === "GET" ? `${path}?${new URLSearchParams(all)}` : path, {
    method,
    headers,
    body: method === "POST" ? JSON.stringify(all) : undefined,
    cache: "no-store",
    signal: AbortSignal.timeout(ATTEMPT_MS),
  }).catch(() => null);
  // Once the user is signed in, the event stream shows this.
  if (!session.value) isOffline.set(!response);
  const body = await response?.json().catch(() => null);
  if (response?.ok && body) return body;
  throw new ApiError(body);
}

/** Retries keep the session `caller`, even if another user signs in meanwhile. */
async function call(method, path, fields, timeoutMs, caller = session.value) {
  let deadline = performance.now() + timeoutMs;
  // A screen that is still shown repeats its reads by itself.
  const isPatient = method === "POST" && caller;
  const lineDeadline = isPatient ? performance.now() + MAX_WAIT_IN_LINE_MS : deadline;
  let mayHaveHappened = false;
  for (let failures = 0; ;) {
    try {
      return await attempt(method, path, fields, caller);
    } catch (error) {
      mayHaveHappened ||= error.mayHaveHappened;
      error.mayHaveHappened = mayHaveHappened;
      if (error.refusal === ERROR.sessionEnded) handleEndedSession(caller);

      if (error.retryAfterMs) {
        if (performance.now() + error.retryAfterMs > lineDeadline) throw error;
        error.hasLeftLine = !(await waitInLine(error.retryAfterMs, path, mayHaveHappened));
        if (error.hasLeftLine) throw error;
        deadline = performance.now() + timeoutMs;
        continue;
      }

      const delay = backoffMs(failures++);
      if (error.outcome === "refused" || performance.now() + delay > deadline) throw error;
      await sleep(delay);
      while (!takeRetry()) await sleep(500);
    }
  }
}

export const get = (path, fields = {}) => call("GET", path, fields, READ_TIMEOUT_MS);
export const getPublic = (path) => call("GET", path, {}, READ_TIMEOUT_MS, null);
export const post = (path, fields = {}, timeoutMs = 30_000) =>
  call("POST", path, fields, timeoutMs);
/** For a call that the page can do without. */
export const postOnce = (path, fields) => attempt("POST", path, fields, session.value);

/** All items of a list with pages. `name` is the list's field in the reply. */
export async function getAll(path, name, fields = {}) {
  const items = [];
  let cursor;
  do {
    const page = await get(path, cursor ? { ...fields, cursor } : fields);
    items.push(...page[name]);
    cursor = page.next;
  } while (cursor);
  return items;
}
