// The screens before a session: sign-in, sign-up and recovery. The route stays, so a link is
// followed afterwards.

import { html, useState } from "../vendor/preact.js";
import { post } from "./api.js";
import { deviceName, yuan } from "./format.js";
import { canUsePasskeys, signInWithPasskey } from "./passkeys.js";
import {
  newRecoveryCode,
  preferences,
  randomId,
  serverSettings,
  session,
  setPreference,
  useStore,
} from "./state.js";
import { t } from "./text.js";
import { Field, Form, Screen, downloadFile } from "./ui.js";

/** The balance of a new wallet on a server with test money. */
const TEST_MONEY_FEN = 100_000;

const Username = ({ hint }) => html`
  <${Field}
    label=${t("username")}
    name="username"
    hint=${hint}
    required
    autocomplete="username"
    autocapitalize="none"
    spellcheck=${false}
  />
`;

export const CurrentPassword = () => html`
  <${Field}
    label=${t("password")}
    name="password"
    type="password"
    required
    autocomplete="current-password"
  />
`;

export const NewPassword = ({ label, name }) => html`
  <${Field}
    label=${label}
    name=${name}
    hint=${t("passwordHint")}
    type="password"
    required
    autocomplete="new-password"
  />
`;

export function SignIn() {
  const [mode, setMode] = useState("signIn");
  // The same for every attempt, so that the server recognizes a repeat.
  const [code] = useState(randomId);
  const settings = useStore(serverSettings);
  const fund = settings.can_top_up ? TEST_MONEY_FEN : 0;
  const submit = (path, extra) => async (values) => {
    const signedIn = await post(path, { ...values, ...extra, device: deviceName() });
    newRecoveryCode.set(extra ? code : null);
    session.set(signedIn);
  };
  const forms = {
    signIn: html`
      <${Form} submit=${t("signIn")} onSubmit=${submit("/api/sign-in", null)}>
        <${Username} /><${CurrentPassword} />
      <//>
      ${
        canUsePasskeys(settings) &&
        html`
          <${Form}
            submit=${t("signInWithPasskey")}
            look="secondary"
            onSubmit=${async () => session.set(await signInWithPasskey())}
          />
        `
      }
    `,
    signUp: html`
      <${Form}
        submit=${t("signUp")}
        onSubmit=${submit("/api/sign-up", { recovery_code: code, fund_fen: fund })}
      >
        <${Field}
          label=${t("displayName")}
          name="name"
          maxlength="20"
          required
          autocomplete="nickname"
        />
        <${Username} hint=${t("usernameHint")} />
        <${NewPassword} label=${t("password")} name="password" />
        ${fund > 0 && html`<p class="hint">${t("testMoney", yuan(fund))}</p>`}
      <//>
    `,
    recover: html`
      <${Form}
        submit=${t("recover")}
        onSubmit=${submit("/api/recover", { new_recovery_code: code })}
      >
        <p class="hint">${t("recoverHint")}</p>
        <${Username} />
        <${Field} label=${t("recoveryCode")} name="recovery_code" required />
        <${NewPassword} label=${t("newPassword")} name="password" />
      <//>
    `,
  };
  const isChinese = preferences.value.language === "zh";
  const language = html`
    <button
      class="tool"
      lang=${isChinese ? "en" : "zh-CN"}
      onClick=${() => setPreference("language", isChinese ? "en" : "zh")}
    >
      ${isChinese ? "English" : "中文"}
    </button>
  `;
  const others = Object.keys(forms).filter((other) => other !== mode);
  return html`
    <${Screen} key=${mode} title=${t(mode)} action=${language}>
      <img class="logo" src="/icon.svg" alt="" />
      <p class="slogan">${t("welcome")}</p>
      ${forms[mode]}
      <p class="links">
        ${others.map((other) => html`<button class="link" onClick=${() => setMode(other)}>${t(`${other}Link`)}</button>`)}
      </p>
    <//>
  `;
}

/** Shows a new recovery code, once. */
export function RecoveryCode({ code }) {
  const text = code.replace(/(.{4})(?=.)/g, "$1-");
  const save = () => downloadFile("recovery-code.txt", "text/plain", `${text}\n`);
  return html`
    <${Screen} title=${t("recoveryCode")}>
      <div class="form">
        <p>${t("recoveryCodeExplanation")}</p>
        <code class="code">${text}</code>
        <button class="button secondary" onClick=${save}>${t("saveAsFile")}</button>
        <button class="button primary" onClick=${() => newRecoveryCode.set(null)}>
          ${t("codeSaved")}
        </button>
      </div>
    <//>
  `;
}
