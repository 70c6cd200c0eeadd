// The browser's part of the WebAuthn ceremonies.

import { post } from "./api.js";
import { deviceName } from "./format.js";
import { t } from "./text.js";
import { InputError } from "./ui.js";

/** Passkeys work only at the origin that the server is configured with. */
export const canUsePasskeys = (settings) =>
  settings.origin === location.origin &&
  typeof window.PublicKeyCredential?.parseCreationOptionsFromJSON === "function";

/** @param {Promise<any>} request to the browser */
async function credentialOf(request) {
  try {
    return (await request).toJSON();
  } catch (error) {
    throw new InputError(
      t(error.name === "InvalidStateError" ? "passkeyExists" : "passkeyCancelled"),
    );
  }
}

export async function addPasskey(password) {
  const { options, ceremony } = await post("/api/passkeys/challenge", { password });
  const publicKey = PublicKeyCredential.parseCreationOptionsFromJSON(options);
  const credential = await credentialOf(navigator.credentials.create({ publicKey }));
  await post("/api/passkeys", { ceremony, credential, device: deviceName() });
}

/** Returns the new session. */
export async function signInWithPasskey() {
  const { options, ceremony } = await post("/api/sign-in/challenge");
  const publicKey = PublicKeyCredential.parseRequestOptionsFromJSON(options);
  const credential = await credentialOf(navigator.credentials.get({ publicKey }));
  return post("/api/sign-in/passkey", { ceremony, credential, device: deviceName() });
}
