// The form for a new packet.

import { html, useState } from "../vendor/preact.js";
import { getMembers } from "./chats.js";
import { COVERS } from "./envelope.js";
import { parseYuan, yuan } from "./format.js";
import { startPayment } from "./payment.js";
import { session } from "./state.js";
import { ERROR, errorText, t } from "./text.js";
import { Field, Form, InputError, Loading, Screen, Select, useLoad } from "./ui.js";

const MAX_SHARE_FEN = 20_000;
const MAX_SHARES = 100;

/** Reports invalid terms before the payment password is entered. The server checks them again. */
function checkTerms(kind, shares, total) {
  const fail = (text) => {
    throw new InputError(text);
  };
  if (kind === "exclusive" && shares === 0) fail(t("chooseRecipients"));
  if (!Number.isInteger(shares) || shares < 1 || shares > MAX_SHARES) fail(t("invalidShares"));
  if (!(total > 0)) fail(t("invalidAmount"));
  if (total < shares) fail(errorText({ refusal: ERROR.shareTooSmall }));
  if (total > shares * MAX_SHARE_FEN) fail(t("shareTooLarge", yuan(MAX_SHARE_FEN)));
}

/** `recipient`: the user for a direct packet; otherwise the packet is for the chat. */
function PacketForm({ chat, members, recipient, next }) {
  const [kind, setKind] = useState(recipient ? "direct" : "lucky");
  const [count, setCount] = useState(String(Math.min(members.length, MAX_SHARES)));
  const [amount, setAmount] = useState("");
  const [chosen, setChosen] = useState(/** @type {string[]} */ (recipient ? [recipient] : []));
  const hasRecipients = kind === "direct" || kind === "exclusive";
  const isTotal = kind === "direct" || kind === "lucky";
  const shares = hasRecipients ? chosen.length : Number(count);
  const total = parseYuan(amount) * (isTotal ? 1 : shares);

  function submit({ greeting, passphrase, cover }) {
    checkTerms(kind, shares, total);
    if (!recipient && shares > members.length) {
      throw new InputError(t("moreSharesThanMembers", members.length));
    }
    const fields = {
      kind,
      shares,
      cover,
      passphrase,
      total_fen: total,
      greeting: greeting.trim(),
      chat: recipient ? "" : chat,
      recipients: hasRecipients ? chosen : [],
    };
    startPayment({ type: "packet", fen: total, fields, next });
  }
  const toggle = (user) =>
    setChosen(chosen.includes(user) ? chosen.filter((other) => other !== user) : [...chosen, user]);
  const others = members.filter(({ user }) => user !== session.value?.user);
  const kinds = ["lucky", "equal", "exclusive"].map((kind) => [kind, t(kind)]);
  return html`
    <${Form} submit=${t("prepareMoney")} look="red" onSubmit=${submit}>
      ${!recipient && html`<${Select} label=${t("packetKind")} value=${kind} options=${kinds} onChange=${setKind} />`}
      ${
        kind === "exclusive" &&
        html`
          <fieldset>
            <legend>${t("recipients")}</legend>
            ${others.map(
              ({ user, name }) => html`
                <${Field}
                  key=${user}
                  label=${name}
                  type="checkbox"
                  checked=${chosen.includes(user)}
                  onChange=${() => toggle(user)}
                />
              `,
            )}
          </fieldset>
        `
      }
      ${
        !hasRecipients &&
        html`
          <${Field}
            label=${t("quantity")}
            inputmode="numeric"
            value=${count}
            onInput=${(event) => setCount(event.target.value)}
          />
        `
      }
      <${Field}
        label=${t(isTotal ? "total" : "amountEach")}
        inputmode="decimal"
        placeholder="0.00"
        unit=${t("yuan")}
        value=${amount}
        onInput=${(event) => setAmount(event.target.value)}
      />
      <${Field}
        label=${t("greeting")}
        name="greeting"
        maxlength="32"
        placeholder=${t("defaultGreeting")}
      />
      <${Field}
        label=${t("packetPassphrase")}
        name="passphrase"
        maxlength="20"
        placeholder=${t("optional")}
        hint=${t("packetPassphraseHint")}
      />
      <fieldset class="covers">
        <legend>${t("cover")}</legend>
        ${COVERS.map(
          (cover) => html`
            <label class="cover-${cover}">
              <input
                type="radio"
                name="cover"
                value=${cover}
                defaultChecked=${cover === "red"}
              />${t(cover)}
            </label>
          `,
        )}
      </fieldset>
      <p class="amount">${yuan(Number.isInteger(total) && total > 0 ? total : 0)}</p>
    <//>
    <p class="hint centered">${t("refundHint")}</p>
  `;
}

export function SendToChat({ args: [chat] }) {
  const { data: members, error } = useLoad(() => getMembers(chat));
  return html`
    <${Screen} title=${t("sendPacket")} back="chat/${chat}">
      ${members ? html`<${PacketForm} chat=${chat} members=${members} next="chat/${chat}" />` : html`<${Loading} error=${error} />`}
    <//>
  `;
}

/** The name comes from a common chat, not from the route, so that a link cannot forge it. */
export function SendToPerson({ args: [user, chat] }) {
  const { data: members, error } = useLoad(() => getMembers(chat));
  const name = members?.find((member) => member.user === user)?.name;
  const unknown = members && { refusal: ERROR.userUnknown };
  return html`
    <${Screen} title=${name ? t("packetFor", name) : t("sendPacket")} back="contacts">
      ${name ? html`<${PacketForm} members=${members} recipient=${user} next="contacts" />` : html`<${Loading} error=${error ?? unknown} />`}
    <//>
  `;
}
