// Rates of counters, computed from the values that the page has polled since it was opened.

import { html } from "../../vendor/preact.js";
import { formatRate } from "./format.js";

const MAX_SAMPLES = 120;
/** The current rate is the mean over this time. */
const WINDOW_MS = 3000;

/** @typedef {{timeMs: number, count: number}} Sample */
/** @type {Map<string, Sample[]>} */
const series = new Map();

/** Records the value of a counter. @param {string} name @param {number} count */
export function recordCounter(name, count) {
  const samples = series.get(name) ?? [];
  // A counter decreases when its queue was deleted and created again.
  const kept = count < (samples.at(-1)?.count ?? 0) ? [] : samples.slice(1 - MAX_SAMPLES);
  series.set(name, [...kept, { timeMs: performance.now(), count }]);
}

/** @param {Sample} from @param {Sample} to */
const rateBetween = (from, to) =>
  ((to.count - from.count) * 1000) / Math.max(1, to.timeMs - from.timeMs);

/** The current increase of a counter per second. @param {string} name */
export function currentRate(name) {
  const samples = series.get(name) ?? [];
  const last = samples.at(-1);
  if (!last) return 0;
  return rateBetween(
    samples.find((sample) => last.timeMs - sample.timeMs <= WINDOW_MS) ?? last,
    last,
  );
}

/** The history of a counter's rate. It is decoration: the current rate is beside it as text. */
function Sparkline({ counter, color }) {
  const samples = series.get(counter) ?? [];
  const rates = samples.slice(1).map((sample, index) => rateBetween(samples[index], sample));
  const highest = Math.max(1, ...rates);
  const step = 100 / (MAX_SAMPLES - 2);
  const left = 100 - step * Math.max(0, rates.length - 1);
  const points = rates.map(
    (rate, index) => `${left + index * step},${22.5 - (21 * rate) / highest}`,
  );
  return html`
    <svg
      class="sparkline ${color}"
      viewBox="0 0 100 24"
      preserveAspectRatio="none"
      aria-hidden="true"
    >
      <polygon points="${left},24 ${points.join(" ")} 100,24" />
      <polyline points=${points.join(" ")} vector-effect="non-scaling-stroke" />
    </svg>
  `;
}

/** A rate in a table. */
export function InlineRate({ counter, color = "color-1" }) {
  return html`<span class="inline-rate"
    ><${Sparkline} counter=${counter} color=${color} />${formatRate(currentRate(counter))}</span
  >`;
}

/** A rate with a title and a wide chart. */
export function RateChart({ title, counter, color = "color-1" }) {
  return html`
    <div class="rate-chart">
      <p>${title} <span class="muted">${formatRate(currentRate(counter))}</span></p>
      <${Sparkline} counter=${counter} color=${color} />
    </div>
  `;
}
