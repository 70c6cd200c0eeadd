// Formats of numbers, times and links.

const INTEGER = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const DECIMAL = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const TIME = new Intl.DateTimeFormat("en-GB", {
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  fractionalSecondDigits: 3,
});
const DATE = new Intl.DateTimeFormat("en-GB", { year: "numeric", month: "short", day: "numeric" });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const MINUTE = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });

/** Shown in place of a missing value. */
export const NONE = "–";

/** @param {number} count */
export const formatCount = (count) => (Math.abs(count) >= 1e6 ? COMPACT : INTEGER).format(count);

/** @param {number} perSecond */
export const formatRate = (perSecond) =>
  `${(perSecond >= 1e4 ? COMPACT : DECIMAL).format(perSecond)}/s`;

/** @param {number} ms */
export function formatDuration(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  const seconds = ms / 1000;
  if (seconds < 10) return `${DECIMAL.format(seconds)} s`;
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  const minutes = seconds / 60;
  if (minutes < 120) return `${Math.floor(minutes)} min`;
  const hours = minutes / 60;
  return hours < 48 ? `${Math.floor(hours)} h` : `${Math.floor(hours / 24)} days`;
}

/** @param {number} bytes */
export function formatBytes(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const value = bytes / 1024 ** power;
  return `${value < 10 ? DECIMAL.format(value) : Math.round(value)} ${units[power]}`;
}

/** @param {number} ms Unix time; 0 is none */
export const formatTime = (ms) => (ms ? TIME.format(ms) : NONE);

/** @param {number} ms Unix time; 0 is none */
export const formatDateTime = (ms) => (ms ? `${DATE.format(ms)}, ${TIME.format(ms)}` : NONE);

/** The date and the time, without seconds. @param {number} ms Unix time; 0 is none */
export const formatMinute = (ms) => (ms ? MINUTE.format(ms) : NONE);

/** The time of day, without seconds. @param {number} ms Unix time */
export const formatClock = (ms) => CLOCK.format(ms);

/** @param {string} text */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {number} count @param {string} noun */
export const plural = (count, noun) => `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;

/** The size of a list that may be cut. @param {number} shown @param {number} total @param {string} noun */
export const formatTotal = (shown, total, noun) =>
  (shown < total ? `${shown} of ` : "") + plural(total, noun);

/** A message's body; binary ones are in hex. */
export const formatBody = (body) =>
  (body.text ?? `0x${body.hex}`) + (body.is_truncated ? " …" : "");

/** The link to a page of the console. @param {...string} segments */
export const route = (...segments) => `#/${segments.map(encodeURIComponent).join("/")}`;

/** The host of a node, or its number in a local cluster. */
export const nodeName = (cluster, number) =>
  cluster.nodes.find((it) => it.node === number)?.name ?? number;
