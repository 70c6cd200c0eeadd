// The stream of the user's state. EventSource cannot send a token, so it is read with fetch.

import { backoffMs, handleEndedSession, waitInLine } from "./api.js";
import { isOffline, userState } from "./state.js";
import { applyEvent } from "./user-state.js";

/** The server sends a comment every 15 seconds. */
const MAX_SILENCE_MS = 40_000;

/** Yields the blocks of a stream of server-sent events as maps of their fields. */
async function* readEvents(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const blocks = (rest + chunk.value).split("\n\n");
    rest = blocks.pop() ?? "";
    for (const block of blocks) {
      // The flag s: a greeting may contain U+2028, which ends no line in this format.
      const fields = block.split("\n").map((line) => line.split(/: ?(.*)/s, 2));
      yield Object.fromEntries(fields);
    }
  }
}

/**
 * Keeps `userState` up to date, with the newest page of the timeline `chat` unless that is empty.
 * Returns the function that stops it.
 */
export function subscribeToState(caller, chat) {
  let isStopped = false;
  let failures = 0;
  let connection = new AbortController();
  let wake = () => {};

  async function connect() {
    connection = new AbortController();
    let silence = setTimeout(() => connection.abort(), MAX_SILENCE_MS);
    try {
      const query = new URLSearchParams({ user: caller.user, chat });
      const headers = { authorization: `Bearer ${caller.token}` };
      const { signal } = connection;
      const response = await fetch(`/api/events?${query}`, { headers, signal, cache: "no-store" });
      if (response.status === 401) return handleEndedSession(caller);
      // The chat is invalid or not the user's. Its screen shows the reason.
      if (chat && [400, 403].includes(response.status)) return void (chat = "");
      if (response.status === 429) return await waitInLine((await response.json()).retry_after_ms);
      isOffline.set(!response.ok);
      if (!response.ok) return;
      for await (const { event, data } of readEvents(response.body)) {
        clearTimeout(silence);
        silence = setTimeout(() => connection.abort(), MAX_SILENCE_MS);
        failures = 0;
        if (!data || isStopped) continue;
        userState.set(
          applyEvent(userState.value, event, JSON.parse(data), { user: caller.user, chat }),
        );
      }
    } catch {
      if (!isStopped) isOffline.set(true);
    } finally {
      clearTimeout(silence);
    }
  }

  const listeners = new AbortController();
  const options = { signal: listeners.signal };
  addEventListener("online", () => wake(), options);
  addEventListener("offline", () => connection.abort(), options);
  document.addEventListener("visibilitychange", () => document.hidden || wake(), options);
  (async () => {
    while (!isStopped) {
      await connect();
      await new Promise((resolve) => {
        wake = () => resolve(null);
        setTimeout(resolve, backoffMs(failures++));
      });
    }
  })();
  return () => {
    isStopped = true;
    listeners.abort();
    connection.abort();
    isOffline.set(false);
  };
}
