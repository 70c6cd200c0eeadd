// The tab "Me": preferences, devices, passkeys and passwords.

import { html, useState } from "../vendor/preact.js";
import { get, post } from "./api.js";
import { fullTime } from "./format.js";
import { addPasskey, canUsePasskeys } from "./passkeys.js";
import { CurrentPassword, NewPassword } from "./sign-in.js";
import {
  navigate,
  newRecoveryCode,
  preferences,
  randomId,
  serverSettings,
  session,
  setPreference,
  showToast,
  useStore,
} from "./state.js";
import { ERROR, errorText, t } from "./text.js";
import { Avatar, Field, Form, InputError, Loading, Row, Screen, Select, useLoad } from "./ui.js";

const useAccount = () => useLoad(() => get("/api/account"));

const PinField = (props) =>
  html`<${Field} type="password" inputmode="numeric" maxlength="6" required ...${props} />`;

/** Forgets the token even if the server cannot be reached: the device may change hands. */
async function signOut() {
  const failed = await post("/api/sign-out", {}, 5000).then(
    () => false,
    (error) => error.refusal !== ERROR.sessionEnded,
  );
  session.set(null);
  navigate("chats");
  showToast(t(failed ? "signedOutLocally" : "signedOut"));
}

export function Me() {
  const { user, name } = session.value;
  const { language, theme, hasSound } = useStore(preferences);
  const { data: account } = useAccount();
  const themes = ["auto", "light", "dark"].map((theme) => [theme, t(theme)]);
  return html`
    <${Screen} title=${t("me")} tab="me">
      <ul class="list profile">
        <${Row}
          picture=${html`<${Avatar} id=${user} name=${name} />`}
          title=${name}
          detail=${account?.username}
        />
      </ul>
      ${
        account?.recovered_ms > 0 &&
        html`<p class="hint">${t("recoveredAt", fullTime(account.recovered_ms))}</p>`
      }
      <ul class="list">
        <${Row} to="devices" title=${t("devices")} />
        <${Row} to="passkeys" title=${t("passkeys")} />
        <${Row} to="password" title=${t("changePassword")} />
        <${Row} to="pay-password" title=${t("payPassword")} />
        <${Row} to="recovery-code" title=${t("recoveryCode")} />
      </ul>
      <div class="list">
        <${Select}
          label=${t("language")}
          value=${language}
          options=${[
            ["zh", "中文"],
            ["en", "English"],
          ]}
          onChange=${(value) => setPreference("language", value)}
        />
        <${Select}
          label=${t("appearance")}
          value=${theme}
          options=${themes}
          onChange=${(value) => setPreference("theme", value)}
        />
        <${Field}
          label=${t("sound")}
          type="checkbox"
          checked=${hasSound}
          onChange=${() => setPreference("hasSound", !hasSound)}
        />
      </div>
      <${Form} submit=${t("signOut")} look="secondary" onSubmit=${signOut} />
    <//>
  `;
}

export function Devices() {
  const { data: account, error, reload } = useAccount();
  const end = (session) => post("/api/sign-out", { session }).then(reload);
  const row = ({ session, device, began_ms, is_current }) => html`
    <${Row}
      key=${session}
      title=${device || t("unknownDevice")}
      detail=${t("since", fullTime(began_ms))}
    >
      ${
        is_current
          ? t("thisDevice")
          : html`
              <button
                class="link"
                onClick=${() => end(session).catch((error) => showToast(errorText(error)))}
              >
                ${t("signOut")}
              </button>
            `
      }
    <//>
  `;
  return html`
    <${Screen} title=${t("devices")} back="me">
      ${
        account
          ? html`<ul class="list">
              ${account.sessions.map(row)}
            </ul>`
          : html`<${Loading} error=${error} />`
      }
      ${
        account?.sessions.length > 1 &&
        html`
          <${Form} submit=${t("signOutOthers")} look="secondary" onSubmit=${() => end("others")} />
        `
      }
    <//>
  `;
}

export function Passkeys() {
  const { data: account, error, reload } = useAccount();
  const [removing, setRemoving] = useState(/** @type {any} */ (null));
  const canAdd = canUsePasskeys(useStore(serverSettings));
  const row = (item) => html`
    <${Row}
      key=${item.passkey}
      title=${item.device || t("unknownDevice")}
      detail=${t("since", fullTime(item.created_ms))}
    >
      <button class="link" onClick=${() => setRemoving(item === removing ? null : item)}>
        ${t(item === removing ? "cancel" : "remove")}
      </button>
    <//>
  `;
  async function submit({ password }) {
    if (removing) await post("/api/passkeys/remove", { passkey: removing.passkey, password });
    else await addPasskey(password);
    showToast(t(removing ? "passkeyRemoved" : "passkeyAdded"));
    setRemoving(null);
    reload();
  }
  return html`
    <${Screen} title=${t("passkeys")} back="me">
      <p class="hint">${t(canAdd ? "passkeysHint" : "passkeysUnavailable")}</p>
      ${
        account
          ? html`<ul class="list">
              ${account.passkeys.map(row)}
            </ul>`
          : html`<${Loading} error=${error} />`
      }
      ${
        account &&
        (canAdd || removing) &&
        html`
          <${Form}
            key=${account.passkeys.length}
            submit=${t(removing ? "removePasskey" : "addPasskey")}
            onSubmit=${submit}
          >
            <${CurrentPassword} />
          <//>
        `
      }
    <//>
  `;
}

export function ChangePassword() {
  async function submit(values) {
    await post("/api/account/password", values).catch((error) => {
      // The attempt without a reply may have changed it. The new password shows that.
      if (!error.mayHaveHappened || error.refusal !== ERROR.signInFailed) throw error;
      return post("/api/account/password", { ...values, password: values.new_password });
    });
    showToast(t("passwordChanged"));
    navigate("me");
  }
  return html`
    <${Screen} title=${t("changePassword")} back="me">
      <${Form} submit=${t("save")} onSubmit=${submit}>
        <${CurrentPassword} />
        <${NewPassword} label=${t("newPassword")} name="new_password" />
        <p class="hint">${t("changePasswordHint")}</p>
      <//>
    <//>
  `;
}

export function PayPassword({ args: [mode] }) {
  const { data: account, error } = useAccount();
  const [code] = useState(randomId);
  async function submit({ current_password, recovery_code, password, repeated }) {
    if (password !== repeated) throw new InputError(t("pinsDiffer"));
    if (recovery_code) {
      const codes = { recovery_code, new_recovery_code: code };
      try {
        await post("/api/account/pay-password", { ...codes, pay_password: password });
      } catch (failure) {
        // The old code may be used up, so the user must see the new one.
        if (failure.mayHaveHappened) newRecoveryCode.set(code);
        throw failure;
      }
      newRecoveryCode.set(code);
    } else {
      await post("/api/pay-password", { current_password: current_password ?? password, password });
    }
    showToast(t("payPasswordSet"));
    navigate("me");
  }
  const proof =
    mode === "reset"
      ? html`<${Field} label=${t("recoveryCode")} name="recovery_code" required />`
      : html`
          <${PinField} label=${t("currentPin")} name="current_password" />
          <a class="link" href="#pay-password/reset">${t("forgotPin")}</a>
        `;
  return html`
    <${Screen} title=${t("payPassword")} back="me">
      ${
        account
          ? html`
              <${Form} submit=${t("save")} onSubmit=${submit}>
                ${account.has_pay_password && proof}
                <${PinField} label=${t("newPin")} name="password" hint=${t("pinHint")} />
                <${PinField} label=${t("repeatPin")} name="repeated" />
              <//>
            `
          : html`<${Loading} error=${error} />`
      }
    <//>
  `;
}

export function ReplaceRecoveryCode() {
  const { data: account, error } = useAccount();
  const [code] = useState(randomId);
  async function submit(values) {
    await post("/api/account/recovery-code", { ...values, new_recovery_code: code });
    navigate("me");
    newRecoveryCode.set(code);
  }
  return html`
    <${Screen} title=${t("recoveryCode")} back="me">
      ${
        account
          ? html`
              <${Form} submit=${t("replaceCode")} onSubmit=${submit}>
                <p class="hint">${t("replaceCodeHint")}</p>
                <${CurrentPassword} />
                ${account.has_pay_password && html`<${PinField} label=${t("payPassword")} name="pay_password" />`}
              <//>
            `
          : html`<${Loading} error=${error} />`
      }
    <//>
  `;
}
