// Single sign-on with OpenID Connect: the authorization code flow with PKCE (RFC 7636).

import { post } from "./api.js";

const STORAGE_KEY = "tercet-sign-in";

/** @param {ArrayBuffer | Uint8Array} bytes */
const toBase64Url = (bytes) =>
  btoa(String.fromCharCode(...new Uint8Array(bytes)))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");

const randomText = () => toBase64Url(crypto.getRandomValues(new Uint8Array(32)));
const redirectUri = () => `${location.origin}/console`;

/** Leaves for the issuer's page. @param {{endpoint: string, client_id: string, scope: string}} issuer */
export async function beginSignIn({ endpoint, client_id, scope }) {
  const started = { state: randomText(), nonce: randomText(), verifier: randomText() };
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ ...started, hash: location.hash }));
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(started.verifier));
  const url = new URL(endpoint);
  const parameters = {
    response_type: "code",
    client_id,
    scope,
    redirect_uri: redirectUri(),
    state: started.state,
    nonce: started.nonce,
    code_challenge: toBase64Url(digest),
    code_challenge_method: "S256",
  };
  for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
  location.assign(url);
}

/**
 * Finishes a sign-in from which the browser has just returned.
 * @returns {Promise<{role: string, id: string, secret: string}[]>} none if there is no such sign-in
 */
export async function finishSignIn() {
  const answer = new URLSearchParams(location.search);
  if (!answer.has("state")) return [];
  const {
    state,
    nonce,
    verifier,
    hash = "",
  } = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "{}");
  sessionStorage.removeItem(STORAGE_KEY);
  // The code must not stay in the history.
  history.replaceState(null, "", redirectUri() + hash);
  if (answer.get("state") !== state) throw new Error("This tab has not begun that sign-in.");
  if (answer.has("error")) throw new Error(`The sign-in has failed: ${answer.get("error")}`);
  const form = { code: answer.get("code"), verifier, nonce, redirect_uri: redirectUri() };
  return (await post("sso", form, "")).sessions;
}
