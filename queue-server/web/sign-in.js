// The page that asks for a key pair or offers single sign-on, and the header's part that shows the caller.

import { html, useEffect, useLayoutEffect, useState } from "./vendor/preact.js";
import { get, signIn, signOut } from "./api.js";
import { Card, ErrorNote, PageHeader } from "./components.js";
import { Field, formValues } from "./forms.js";
import { beginSignIn, finishSignIn } from "./sso.js";

/** The button for single sign-on, if the cluster has it, and then a choice if several roles trust the person. */
function SingleSignOn({ onSignedIn, onError }) {
  const [issuer, setIssuer] = useState(/** @type {any} */ ({}));
  const [sessions, setSessions] = useState(/** @type {any[]} */ ([]));
  const choose = ({ id, secret }) => signIn(id, secret).then(onSignedIn, onError);
  useEffect(() => {
    get("sso", {}, 10_000).then(setIssuer, onError);
    finishSignIn().then((all) => (all.length === 1 ? choose(all[0]) : setSessions(all)), onError);
  }, []);
  if (!issuer.endpoint) return null;
  const roles = sessions.map(
    (session) =>
      html`<button type="button" onClick=${() => choose(session)}>
        Continue as ${session.role}
      </button>`,
  );
  const begin = html`<button
    type="button"
    class="primary"
    onClick=${() => beginSignIn(issuer).catch(onError)}
  >
    Use single sign-on
  </button>`;
  return html`<${Card}><div class="stack">${roles.length > 0 ? roles : begin}</div><//>`;
}

/** `reason` is the refusal that has ended the previous session, if there was one. */
export function SignInPage({ reason, onSignedIn }) {
  /** @typedef {{isBusy?: boolean, error?: string}} SignInState */
  const [{ isBusy, error }, setState] = useState(/** @type {SignInState} */ ({ error: reason }));
  // A plain effect could take the focus from a field in which somebody already types.
  useLayoutEffect(() => {
    document.title = "Sign in · Tercet console";
    document.querySelector("input")?.focus();
  }, []);
  async function submit(event) {
    event.preventDefault();
    if (isBusy) return;
    const { id = "", secret = "" } = formValues(event.currentTarget);
    setState({ isBusy: true });
    try {
      await signIn(id, secret);
      onSignedIn();
    } catch (error) {
      setState({ error: error.message });
    }
  }
  return html`<main class="sign-in">
    <${PageHeader} title="Sign in to Tercet" />
    <${SingleSignOn}
      onSignedIn=${onSignedIn}
      onError=${(error) => setState({ error: error.message })}
    />
    <${Card}>
      <form class="stack" onSubmit=${submit}>
        <${Field} label="Key id" name="id" autocomplete="username" required />
        <${Field}
          label="Secret"
          name="secret"
          type="password"
          autocomplete="current-password"
          required
        />
        <${ErrorNote} error=${error} />
        <button type="submit" class="primary" aria-disabled=${Boolean(isBusy)}>Sign in</button>
      </form>
    <//>
    <p class="muted">
      This tab keeps the key pair until you sign out. An operator creates one with:${" "}
      <code>tercet key create</code>
    </p>
  </main>`;
}

/** The key pair in use. A server without keys has none. */
export function SignedInKey({ caller }) {
  if (!caller?.id) return null;
  return html`<div class="signed-in">
    <span class="muted" title=${caller.id}>${caller.name || caller.id}</span>
    <button type="button" onClick=${signOut}>Sign out</button>
  </div>`;
}
