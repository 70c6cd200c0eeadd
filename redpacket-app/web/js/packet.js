// The details of a packet: the user's share with the state of its credit, and all claims.

import { html, useEffect, useState } from "../vendor/preact.js";
import { get } from "./api.js";
import { coverClass, prefersReducedMotion } from "./envelope.js";
import { decimal, shortTime, yuan } from "./format.js";
import { lastOpened, preferences, session, setPreference, useStore, userState } from "./state.js";
import { t } from "./text.js";
import { Avatar, Icon, Loading, Row, Screen, useLoad } from "./ui.js";

/** The event stream does not tell of the claims of others, and has only the user's newest shares. */
const POLL_MS = 3000;
const COUNT_UP_MS = 700;

/** An amount that counts up from zero. Its text is always final; CSS draws the count over it. */
function CountUp({ fen, isAnimated }) {
  const [progress, setProgress] = useState(isAnimated ? 0 : 1);
  useEffect(() => {
    if (!isAnimated) return;
    const start = performance.now();
    let frame = requestAnimationFrame(function step() {
      setProgress((performance.now() - start) / COUNT_UP_MS);
      frame = requestAnimationFrame(step);
    });
    // A timer ends the count, because a hidden or busy page gets no frames.
    const timer = setTimeout(() => {
      cancelAnimationFrame(frame);
      setProgress(1);
    }, COUNT_UP_MS);
    return () => {
      cancelAnimationFrame(frame);
      clearTimeout(timer);
    };
  }, [fen]);
  const count = progress < 1 ? decimal(Math.round(fen * (1 - (1 - progress) ** 3))) : undefined;
  return html`
    <p class="share" role="img" aria-label=${t("youGot", yuan(fen))}>
      <strong data-count=${count}>${decimal(fen)}</strong> ${t("yuan")}
    </p>
  `;
}

function SoundSwitch() {
  const { hasSound } = useStore(preferences);
  return html`
    <button
      class="tool"
      aria-label=${t("sound")}
      aria-pressed=${hasSound}
      onClick=${() => setPreference("hasSound", !hasSound)}
    >
      <${Icon} name=${hasSound ? "sound" : "mute"} />
    </button>
  `;
}

function Claims({ packet, claims, luckiest_share }) {
  const taken = claims.reduce((sum, claim) => sum + claim.fen, 0);
  const parts = [t("takenOf", claims.length, packet.shares, yuan(taken), yuan(packet.total_fen))];
  if (packet.state !== "live") parts.push(t(packet.state));
  const row = ({ share, user, name, fen, claimed_ms }) => html`
    <${Row}
      key=${share}
      picture=${html`<${Avatar} id=${user} name=${name} />`}
      title=${name}
      detail=${shortTime(claimed_ms)}
    >
      ${yuan(fen)}
      ${share === luckiest_share && html`<small class="gold"><${Icon} name="crown" />${t("luckiest")}</small>`}
    <//>
  `;
  return html`<h2>${parts.join(" · ")}</h2>
    <ul class="list">
      ${claims.map(row)}
    </ul>`;
}

export function Packet({ args: [id] }) {
  const user = session.value.user;
  const state = useStore(userState);
  const isChanging = ({ packet, claims }) =>
    ["live", "expired"].includes(packet.state) ||
    claims.some((claim) => claim.user === user && claim.credit === "waiting");
  const { data: details, error } = useLoad(
    () => get("/api/packet", { packet: id, opened: lastOpened.value?.packet.packet === id }),
    [],
    (details) => (isChanging(details) ? POLL_MS : 0),
  );
  const opened = lastOpened.value?.packet.packet === id ? lastOpened.value : null;
  const packet = details?.packet ?? opened?.packet;
  // The sources differ in age. A credit that has arrived in one of them has arrived.
  const versions = [
    state?.received.find((item) => item.packet === id)?.claim,
    details?.claims.find((claim) => claim.user === user),
    opened?.claim,
  ].filter(Boolean);
  const claim =
    versions.find(({ credit }) => ["arrived", "redirected"].includes(credit)) ?? versions[0];
  const isOwnDirect = packet?.sender === user && !packet.chat;
  const back = !packet ? "chats" : isOwnDirect ? "records/sent" : `chat/${packet.chat || "direct"}`;
  return html`
    <${Screen}
      title=${t("redPacket")}
      back=${back}
      look="packet ${coverClass(packet ?? {})}"
      action=${html`<${SoundSwitch} />`}
    >
      <div class="packet-curve" />
      ${
        packet &&
        html`
          <div class="summary">
            <p class="packet-sender">
              <${Avatar}
                id=${packet.sender}
                name=${packet.sender_name}
              />${t("packetFrom", packet.sender_name)}
            </p>
            <small>${packet.greeting || t("defaultGreeting")}</small>
            ${
              claim &&
              html`
                <${CountUp} fen=${claim.fen} isAnimated=${opened && !prefersReducedMotion()} />
                <p class="credit ${claim.credit}" role="status">
                  <${Icon}
                    name=${claim.credit === "arrived" ? "check" : "clock"}
                  />${t(claim.reason || claim.credit)}
                </p>
              `
            }
          </div>
        `
      }
      ${details ? html`<${Claims} ...${details} />` : html`<${Loading} error=${error} />`}
    <//>
  `;
}
