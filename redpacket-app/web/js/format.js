// Amounts and times. Amounts are integer fen everywhere, and become yuan only as text.

import { locale } from "./text.js";

/** Such as `-1234.50`. */
export function decimal(fen) {
  const digits = String(Math.abs(fen)).padStart(3, "0");
  return `${fen < 0 ? "-" : ""}${digits.slice(0, -2)}.${digits.slice(-2)}`;
}

export const yuan = (fen) => `¥${decimal(fen).replace(/\B(?=(\d{3})+\.)/g, ",")}`;

export const signed = (fen) => (fen > 0 ? "+" : "") + decimal(fen);

/** Fen from a text in yuan; NaN if it is invalid. Chinese keyboards type full-width characters. */
export function parseYuan(text) {
  const match = /^(\d{0,9})(?:[.,。](\d{0,2}))?$/.exec(text.normalize("NFKC").trim());
  return match ? Number(match[1]) * 100 + Number((match[2] ?? "").padEnd(2, "0")) : NaN;
}

/** The time of day, with the date unless it is today. */
export function shortTime(ms) {
  const date = new Date(ms);
  const isToday = date.toDateString() === new Date().toDateString();
  const dateStyle = isToday ? undefined : "medium";
  return date.toLocaleString(locale(), { dateStyle, timeStyle: "short" });
}

export const fullTime = (ms) =>
  new Date(ms).toLocaleString(locale(), { dateStyle: "medium", timeStyle: "medium" });

export const monthName = (ms) =>
  new Date(ms).toLocaleDateString(locale(), { year: "numeric", month: "long" });

/** A name for the list of sessions, such as "Chrome, Android". */
export function deviceName() {
  const find = (names) => names.find((name) => navigator.userAgent.includes(name));
  const browser = find(["Firefox", "Edg", "Chrome", "Safari"])?.replace("Edg", "Edge");
  const system = find(["iPhone", "iPad", "Android", "Windows", "Mac", "Linux"]);
  return [browser, system].filter(Boolean).join(", ");
}
