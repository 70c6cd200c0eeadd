// The list of chats, contacts, and creating, sharing, joining and leaving a chat.

import { html, useState } from "../vendor/preact.js";
import { get, getAll, post } from "./api.js";
import { fullTime, shortTime } from "./format.js";
import { navigate, randomId, session, showToast, useStore, userState } from "./state.js";
import { errorText, t } from "./text.js";
import { Avatar, Field, Form, Icon, InputError, Loading, Row, Screen, useLoad } from "./ui.js";

export const getMembers = (chat) => getAll("/api/members", "members", { chat });

/** The id makes the server apply the change once, however often and late it arrives. */
const changeChat = (path, fields) => post(path, { ...fields, id: randomId() });

/** The user's chats, the most recently active first; undefined before the first event. */
function useChats() {
  const state = useStore(userState);
  const cursor = state?.chats_next;
  const loadRest = async () => (cursor ? getAll("/api/chats", "chats", { cursor }) : []);
  const { data: rest = [] } = useLoad(loadRest, [cursor]);
  const time = (chat) => chat.newest?.created_ms ?? 0;
  return state ? [...state.chats, ...rest].sort((a, b) => time(b) - time(a)) : undefined;
}

function ChatRow({ id, picture, name, newest, fallback }) {
  const detail = newest
    ? `${newest.sender_name}: [${t("redPacket")}] ${newest.greeting || t("defaultGreeting")}`
    : fallback;
  return html`
    <${Row} to="chat/${id}" picture=${picture} title=${name} detail=${detail}>
      ${newest && html`<small>${shortTime(newest.created_ms)}</small>`}
    <//>
  `;
}

export function ChatList() {
  const chats = useChats();
  const direct = userState.value?.direct[0];
  const add = html`<a class="tool" href="#new-chat" aria-label=${t("newChat")}
    ><${Icon} name="plus"
  /></a>`;
  const row = ({ chat, name, newest, members }) => html`
    <${ChatRow}
      key=${chat}
      id=${chat}
      name=${name}
      newest=${newest}
      fallback=${t("members", members)}
      picture=${html`<${Avatar} id=${chat} name=${name} />`}
    />
  `;
  return html`
    <${Screen} title=${t("chats")} tab="chats" action=${add}>
      <ul class="list">
        ${
          direct &&
          html`
            <${ChatRow}
              id="direct"
              name=${t("directPackets")}
              newest=${direct}
              picture=${html`<img class="avatar" src="/icon.svg" alt="" />`}
            />
          `
        }
        ${chats?.map(row)}
      </ul>
      ${!chats && html`<${Loading} />`}
      ${
        chats?.length === 0 &&
        html`
          <p class="empty">${t("noChats")}</p>
          <a class="button primary" href="#new-chat">${t("newChat")}</a>
        `
      }
    <//>
  `;
}

/** The members of a chat. Each of the others links to a packet for that person. */
function Members({ chat }) {
  const { data: members, error } = useLoad(() => getMembers(chat));
  if (!members) return html`<${Loading} error=${error} />`;
  const row = ({ user, name }) => html`
    <${Row}
      key=${user}
      title=${name}
      picture=${html`<${Avatar} id=${user} name=${name} />`}
      to=${user !== session.value?.user && `send-to/${user}/${chat}`}
    />
  `;
  return html`<ul class="list">
    ${members.map(row)}
  </ul>`;
}

/** Loads the members only when it is expanded: a user may be in hundreds of chats. */
function ContactGroup({ chat, isFirst }) {
  const [isOpen, setOpen] = useState(isFirst);
  return html`
    <details open=${isOpen} onToggle=${(event) => setOpen(event.target.open)}>
      <summary>${chat.name} (${chat.members})</summary>
      ${isOpen && html`<${Members} key=${chat.members} chat=${chat.chat} />`}
    </details>
  `;
}

export function Contacts() {
  const chats = useChats();
  return html`
    <${Screen} title=${t("contacts")} tab="contacts">
      <p class="hint">${t(chats?.length === 0 ? "noContacts" : "contactsHint")}</p>
      ${chats?.map((chat, index) => html`<${ContactGroup} key=${chat.chat} chat=${chat} isFirst=${index === 0} />`)}
    <//>
  `;
}

export function NewChat() {
  // The first four digits of an id name its set. A chat is stored in that of its creator.
  const [chat] = useState(() => session.value.user.slice(0, 4) + randomId().slice(4));
  async function create({ name }) {
    await changeChat("/api/chats", { chat, name: name.trim() });
    navigate(`chat-info/${chat}`);
  }
  function openInvitation({ link }) {
    const id = /[0-9a-f]{32}\/[0-9a-f]{32}$/.exec(link.trim());
    if (!id) throw new InputError(t("invalidInvitation"));
    navigate(`join/${id[0]}`);
  }
  return html`
    <${Screen} title=${t("newChat")} back="chats">
      <${Form} submit=${t("create")} onSubmit=${create}>
        <${Field} label=${t("chatName")} name="name" maxlength="20" required />
      <//>
      <${Form} submit=${t("openInvitation")} look="secondary" onSubmit=${openInvitation}>
        <${Field} label=${t("invitationLink")} name="link" hint=${t("invitationHint")} required />
      <//>
    <//>
  `;
}

function Invitation({ info }) {
  const link = `${location.origin}/#join/${info.chat}/${info.invitation}`;
  const { data: qr, error } = useLoad(() => get("/api/qr", { text: link }));
  const copy = () => navigator.clipboard.writeText(link).then(() => showToast(t("linkCopied")));
  if (!qr) return html`<${Loading} error=${error} />`;
  return html`
    <div class="form centered">
      <img
        class="qr"
        src="data:image/svg+xml,${encodeURIComponent(qr.svg)}"
        alt=${t("invitationQr")}
      />
      <p class="hint">${t("shareHint", fullTime(info.invitation_expires_ms))}</p>
      <code class="code">${link}</code>
      ${navigator.clipboard && html`<button class="button secondary" onClick=${copy}>${t("copyLink")}</button>`}
    </div>
  `;
}

export function ChatInfo({ args: [chat] }) {
  const size = useStore(userState)?.chats.find((own) => own.chat === chat)?.members;
  const { data: info, error, reload } = useLoad(() => get("/api/chat", { chat }), [size]);
  const isOwner = info?.owner === session.value?.user;
  const replace = () => changeChat("/api/invitation", { chat }).then(reload);
  return html`
    <${Screen} title=${info?.name ?? t("chatInfo")} back="chat/${chat}">
      ${
        info && error?.outcome !== "refused"
          ? html`
              ${
                info.invitation
                  ? html`<${Invitation} key=${info.invitation} info=${info} />`
                  : html`<p class="hint">${t("invitationExpired")}</p>`
              }
              ${isOwner && html`<${Form} submit=${t("newInvitation")} look="secondary" onSubmit=${replace} />`}
              <h2>${t("members", info.members)}</h2>
              <${Members} key=${info.members} chat=${chat} />
              <ul class="list">
                ${isOwner && info.members > 1 && html`<${Row} to="remove-members/${chat}" title=${t("removeMembers")} />`}
                <${Row} to="leave/${chat}" title=${t("leaveChat")} />
              </ul>
            `
          : html`<${Loading} error=${error} />`
      }
    <//>
  `;
}

export function RemoveMembers({ args: [chat] }) {
  const { data: members, error, reload } = useLoad(() => getMembers(chat));
  const remove = (member) =>
    changeChat("/api/members/remove", { chat, member }).then(reload, (error) =>
      showToast(errorText(error)),
    );
  const row = ({ user, name }) => html`
    <${Row} key=${user} title=${name} picture=${html`<${Avatar} id=${user} name=${name} />`}>
      <button class="link" aria-label=${t("removeMember", name)} onClick=${() => remove(user)}>
        ${t("remove")}
      </button>
    <//>
  `;
  return html`
    <${Screen} title=${t("removeMembers")} back="chat-info/${chat}">
      <p class="hint">${t("removeMembersHint")}</p>
      ${
        members
          ? html`<ul class="list">
              ${members.filter(({ user }) => user !== session.value?.user).map(row)}
            </ul>`
          : html`<${Loading} error=${error} />`
      }
    <//>
  `;
}

export function Leave({ args: [chat] }) {
  const leave = () => changeChat("/api/leave", { chat }).then(() => navigate("chats"));
  return html`
    <${Screen} title=${t("leaveChat")} back="chat-info/${chat}">
      <${Form} submit=${t("leaveChat")} onSubmit=${leave}>
        <p class="hint">${t("leaveHint")}</p>
      <//>
    <//>
  `;
}

export function Join({ args: [chat, invitation = ""] }) {
  const { data: info, error } = useLoad(() => get("/api/chat", { chat, invitation }));
  const join = () =>
    changeChat("/api/join", { chat, invitation }).then(() => navigate(`chat/${chat}`));
  return html`
    <${Screen} title=${t("invitation")} back="chats">
      ${
        info
          ? html`
              <div class="summary">
                <${Avatar} id=${chat} name=${info.name} />
                <strong>${info.name}</strong>
                <small>${t("members", info.members)}</small>
              </div>
              <${Form} submit=${t("joinChat")} onSubmit=${join} />
            `
          : html`<${Loading} error=${error} />`
      }
    <//>
  `;
}
