// The envelope: opens a packet. A grab may tell before that no share is left, but nothing waits for it.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { post, postOnce, sleep } from "./api.js";
import { yuan } from "./format.js";
import { lastOpened, navigate, preferences, session, showToast, soldOutPackets } from "./state.js";
import { ERROR, errorText, t } from "./text.js";
import { Avatar, Dialog, Icon, WaitingNotice } from "./ui.js";

export const COVERS = ["red", "gold", "night", "spring"];
const OPEN_TIMEOUT_MS = 60_000;
const ANIMATION_MS = 500;
const MAX_SOLD_OUT_PACKETS = 500;
/** Refusals after which the user can never open the packet. */
const FINAL_ERRORS = [ERROR.notYours, ERROR.soldOut, ERROR.expired];

/** The name of a cover comes from the sender, so only known ones become a class. */
export const coverClass = ({ cover }) => `cover-${COVERS.includes(cover) ? cover : "red"}`;

export const prefersReducedMotion = () => matchMedia("(prefers-reduced-motion: reduce)").matches;

/** The sound of coins, and a short vibration. */
function celebrate() {
  if (!preferences.value.hasSound) return;
  navigator.vibrate?.([30, 40, 30]);
  const audio = new AudioContext();
  [1976, 2637, 3136].forEach((frequency, index) => {
    const start = audio.currentTime + index * 0.08;
    const [tone, volume] = [new OscillatorNode(audio, { frequency }), new GainNode(audio)];
    volume.gain.setValueAtTime(0.08, start).exponentialRampToValueAtTime(0.001, start + 0.4);
    tone.connect(volume).connect(audio.destination);
    tone.start(start);
    tone.stop(start + 0.4);
  });
  setTimeout(() => audio.close(), 1000);
}

/** The reply to a grab, `{refusal}` if it is refused, or `{}` if it has failed; null before that. */
function useGrab(packet) {
  const [grab, setGrab] = useState(/** @type {any} */ (null));
  useLayoutEffect(() => {
    postOnce("/api/grab", { packet }).then(setGrab, ({ refusal }) =>
      setGrab(refusal ? { refusal } : {}),
    );
  }, []);
  return grab;
}

/** `isFaded`: the chat shows that the user can get no share. */
export function Envelope({ packet, isFaded, onClose }) {
  const route = `packet/${packet.packet}`;
  const grab = useGrab(packet.packet);
  const [{ phase, error: openError }, setStatus] = useState(
    /** @type {any} */ ({ phase: "closed" }),
  );
  const form = useRef(/** @type {any} */ (null));
  const isShown = useRef(true);
  useLayoutEffect(() => () => void (isShown.current = false), []);
  useEffect(() => {
    if (grab?.claim && phase === "closed") navigate(route);
  }, [grab]);

  async function open(event) {
    event.preventDefault();
    if (phase !== "closed") return;
    const user = session.value.user;
    const passphrase = new FormData(event.target).get("passphrase") ?? "";
    setStatus({ phase: "opening" });
    try {
      const { claim } = await post(
        "/api/open",
        { packet: packet.packet, passphrase },
        OPEN_TIMEOUT_MS,
      );
      if (session.value?.user !== user) return;
      lastOpened.set({ packet, claim });
      setStatus({ phase: "opened" });
      if (!prefersReducedMotion()) await sleep(ANIMATION_MS);
      if (isShown.current) navigate(route);
      else showToast(t("youGot", yuan(claim.fen)));
      celebrate();
    } catch (error) {
      setStatus({ phase: "closed", error });
    }
  }

  const error = openError ?? (grab?.refusal && phase === "closed" ? grab : null);
  useEffect(() => {
    if (error?.refusal !== ERROR.soldOut || soldOutPackets.value.includes(packet.packet)) return;
    soldOutPackets.set([packet.packet, ...soldOutPackets.value].slice(0, MAX_SOLD_OUT_PACKETS));
  }, [error]);
  const canOpen = (grab !== null || !isFaded) && !FINAL_ERRORS.includes(error?.refusal);
  useEffect(() => form.current?.elements[0].focus(), [canOpen]);
  const title = t("packetFrom", packet.sender_name);
  return html`
    <${Dialog} label=${title} look="envelope ${phase}" onClose=${onClose}>
      <div class="envelope-paper ${coverClass(packet)}">
        <div class="envelope-flap">
          <h2><${Avatar} id=${packet.sender} name=${packet.sender_name} />${title}</h2>
          <p class="envelope-greeting">${packet.greeting || t("defaultGreeting")}</p>
          <p role="alert">${error && errorText(error)}</p>
          ${phase === "opening" && html`<${WaitingNotice} />`}
        </div>
        ${
          canOpen &&
          html`
            <form ref=${form} onSubmit=${open}>
              ${
                packet.has_passphrase &&
                html`
                  <input
                    name="passphrase"
                    aria-label=${t("packetPassphrase")}
                    placeholder=${t("packetPassphrase")}
                    autocomplete="off"
                    required
                  />
                `
              }
              <button
                class="coin"
                aria-label=${t("openPacket")}
                aria-disabled=${phase !== "closed"}
              >
                ${t("open")}
              </button>
            </form>
          `
        }
        <a href="#${route}">${t("seeDetails")}</a>
      </div>
      <button class="envelope-close" aria-label=${t("close")} onClick=${onClose}>
        <${Icon} name="close" />
      </button>
    <//>
  `;
}
