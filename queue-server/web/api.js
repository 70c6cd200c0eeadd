// Requests to the node that serves this page.

import { useEffect, useRef, useState } from "../../vendor/preact.js";

/** @type {Record<string, string>} */
const OUTCOMES = {
  refused: "Refused",
  "not-applied": "Nothing was changed",
  unknown: "The change may or may not have been made",
  unreachable: "The node does not respond",
};

/** @param {string} outcome a key of OUTCOMES @param {string} text */
const failure = (outcome, text) => new Error(`${OUTCOMES[outcome]}: ${text}`);

/** @param {string} path @param {RequestInit} init @param {number} timeoutMs */
async function request(path, init, timeoutMs) {
  // Without a valid response, the outcome of a change is unknown.
  const fallback = init.method === "POST" ? "unknown" : "unreachable";
  // The page's own URL may contain credentials, which fetch refuses.
  const url = `${location.origin}/console/api/${path}`;
  let response, text;
  try {
    response = await fetch(url, { ...init, signal: AbortSignal.timeout(timeoutMs) });
    text = await response.text();
  } catch (error) {
    throw failure(fallback, error.message);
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
export function post(path, body) {
  const headers = { "content-type": "application/json" };
  return request(path, { method: "POST", headers, body: JSON.stringify(body) }, 12_000);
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
  useEffect(() => {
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
