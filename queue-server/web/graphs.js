// The graphs of a queue's last 24 hours, drawn by uPlot.

import { html, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import uPlot from "./vendor/uplot.js";
import { Card, Segmented } from "./components.js";
import { formatClock, formatCount, formatDuration, formatRate } from "./format.js";

const HEIGHT_PX = 170;
const HOUR_S = 3600;
/** Pairs of seconds and a label. @type {[number, string][]} */
const RANGES = [
  [HOUR_S / 4, "15 min"],
  [HOUR_S, "1 h"],
  [6 * HOUR_S, "6 h"],
  [24 * HOUR_S, "24 h"],
];
const COUNT_STEPS = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9].flatMap((power) =>
  [1, 2, 5].map((digit) => digit * 10 ** power),
);
/** Their multiples are whole in the unit in which `formatDuration` shows them. */
const AGE_STEPS_S = [1, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200].concat(
  COUNT_STEPS.map((days) => days * 24 * HOUR_S),
);

/** A line is a field of the samples, its label and its colour. `steps` are those of the axis. */
const GRAPHS = [
  {
    title: "Messages",
    format: formatCount,
    steps: COUNT_STEPS,
    lines: [
      ["visible", "Visible", "color-2"],
      ["in_flight", "In flight", "color-3"],
      ["delayed", "Delayed", "color-4"],
    ],
  },
  {
    title: "Age of the oldest message",
    format: (seconds) => (seconds ? formatDuration(seconds * 1000) : "0"),
    steps: AGE_STEPS_S,
    lines: [["oldest_s", "Age", "color-6"]],
  },
  {
    title: "Messages per second",
    format: formatRate,
    steps: [0.5, ...COUNT_STEPS],
    lines: [
      ["sent", "Sent", "color-2"],
      ["deleted", "Deleted", "color-5"],
      ["dead_lettered", "Dead", "color-1"],
    ],
  },
];

/** A canvas knows no CSS, so each drawing reads the theme's colours from the figure's elements. */
function plotOptions(figure, { format, steps, lines }, onCursor) {
  const style = (selector) => getComputedStyle(figure.querySelector(selector));
  const color = (name) => style(`.${name}`).backgroundColor;
  const axis = {
    font: `12px ${style("ul").fontFamily}`,
    stroke: () => style("ul").color,
    grid: { width: 1, stroke: () => style(".plot").borderColor },
    ticks: { show: false },
  };
  const series = lines.map(([, , name], index) => ({
    width: 2,
    stroke: () => color(name),
    fill: index === 0 ? () => color(name).replace(")", ", 0.12)") : undefined,
    points: { show: false },
  }));
  const labels = (format) => (_plot, values) => values.map(format);
  return {
    width: figure.clientWidth,
    height: HEIGHT_PX,
    padding: [10, 18, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "queue" } },
    scales: { y: { range: (_plot, _min, max) => [0, Math.max(1, max) * 1.1] } },
    axes: [
      { ...axis, size: 26, space: 64, values: labels((seconds) => formatClock(seconds * 1000)) },
      { ...axis, size: 54, space: 28, incrs: steps, values: labels(format) },
    ],
    series: [{}, ...series],
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx)] },
  };
}

/** The legend has the values under the pointer, or else the newest. */
function Graph({ graph, samples, rangeS }) {
  const figure = useRef(/** @type {any} */ (null));
  const plot = useRef(/** @type {uPlot | null} */ (null));
  const [cursor, setCursor] = useState(/** @type {number | null} */ (null));
  useLayoutEffect(() => {
    const element = figure.current;
    const options = /** @type {any} */ (plotOptions(element, graph, setCursor));
    const created = new uPlot(options, undefined, element.querySelector(".plot"));
    const observer = new ResizeObserver(() =>
      created.setSize({ width: element.clientWidth, height: HEIGHT_PX }),
    );
    observer.observe(element);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, []);
  useLayoutEffect(() => {
    const times = samples.map((sample) => sample.at_ms / 1000);
    const lines = graph.lines.map(([field]) => samples.map((sample) => sample[field]));
    plot.current?.setData([times, ...lines], false);
    plot.current?.setScale("x", { min: times.at(-1) - rangeS, max: times.at(-1) });
  }, [samples, rangeS]);
  const pointed = samples[cursor ?? -1];
  const entry = ([field, label, color]) =>
    html`<li>
      <span class="dot ${color}" aria-hidden="true"></span>${`${label} `}
      <b>${graph.format((pointed ?? samples.at(-1))[field])}</b>
    </li>`;
  return html`<figure ref=${figure}>
    <figcaption>
      ${graph.title}<span class="muted">${pointed && formatClock(pointed.at_ms)}</span>
    </figcaption>
    <div class="plot" aria-hidden="true"></div>
    <ul>
      ${graph.lines.map(entry)}
    </ul>
  </figure>`;
}

export function Graphs({ samples }) {
  const [chosenS, setChosen] = useState(0);
  if (samples.length < 2) {
    return html`<${Card} title="History">
      <p class="muted">The graphs begin when the queue is 20 seconds old.</p>
    <//>`;
  }
  // Until a range is chosen, it is the shortest one that has all samples.
  const spanS = (samples.at(-1).at_ms - samples[0].at_ms) / 1000;
  const rangeS = chosenS || (RANGES.find(([seconds]) => seconds >= spanS)?.[0] ?? 24 * HOUR_S);
  return html`<${Card}>
    <div class="toolbar">
      <h2 class="grow">History</h2>
      <${Segmented} label="Range" choices=${RANGES} value=${rangeS} onChange=${setChosen} />
    </div>
    <div class="graphs">
      ${GRAPHS.map((graph) => html`<${Graph} graph=${graph} samples=${samples} rangeS=${rangeS} />`)}
    </div>
  <//>`;
}
