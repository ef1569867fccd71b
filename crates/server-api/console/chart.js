// @ts-check
// A chart of the last hour. Only the lines are SVG, so that the labels don't scale.

import { fill, h, svg } from "./dom.js";
import { exact, rounded } from "./text.js";

/** @typedef {import("./api.js").Message} Message */
/** @typedef {{ label: string, tone: string, value: (sample: Message) => number }} Series NaN: none. */

export const SAMPLE_MS = 10_000;
/** A new cluster gets a shorter time axis, with ticks at whole minutes. */
const SPANS_MS = [4, 20].map((minutes) => minutes * 60_000);
const HOUR_MS = 3_600_000;
const QUARTERS = [0, 0.25, 0.5, 0.75, 1];
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * Returns an axis maximum that divides into four round steps.
 * @param {number} most
 */
function axisEnd(most) {
  const unit = 4 * 10 ** Math.floor(Math.log10(Math.max(most, 4) / 4));
  return unit * ([1, 2, 3, 5].find((step) => step * unit >= most) ?? 10);
}

/**
 * Splits the samples into contiguous runs, at the samples that have no value.
 * @param {Message[]} samples
 * @param {Series} series
 */
function runs(samples, { value }) {
  /** @type {Message[][]} */
  const all = [];
  for (const sample of samples.filter((it) => !Number.isNaN(value(it)))) {
    const run = all.at(-1);
    if (run && sample.atUnixMs - run.at(-1)?.atUnixMs <= SAMPLE_MS) run.push(sample);
    else all.push([sample]);
  }
  return all;
}

/**
 * @param {string} title
 * @param {Message[]} samples
 * @param {number} at
 * @param {Series[]} all
 */
export function chart(title, samples, at, all) {
  const now = Math.ceil(at / 60_000) * 60_000;
  samples = samples.filter((it) => it.atUnixMs >= now - HOUR_MS);
  const length = SPANS_MS.find((it) => it >= now - (samples[0]?.atUnixMs ?? now)) ?? HOUR_MS;
  const time = (/** @type {number} */ share) => now - length * (1 - share);
  const top = axisEnd(
    Math.max(0, ...all.flatMap(({ value }) => samples.map((it) => value(it) || 0))),
  );
  const x = (/** @type {Message | undefined} */ it) => (100 * (it?.atUnixMs - time(0))) / length;
  const lines = all.flatMap((series) =>
    runs(samples, series).map((run) => {
      const d = `M${run.map((it) => `${x(it)} ${100 - (100 * series.value(it)) / top}`).join("L")}h0`;
      return svg(
        `g.${series.tone}`,
        {},
        svg("path.area", { d: `${d}V100H${x(run[0])}` }),
        svg(run.length > 1 ? "path.line" : "path.line.dot", { d }),
      );
    }),
  );
  const [legend, cursor] = [h("div.legend"), svg("path.cursor")];
  const read = (/** @type {Message | undefined} */ pointed) => {
    const sample = pointed ?? samples.at(-1);
    const values = all.map(({ label, tone, value }) => {
      const known = sample && !Number.isNaN(value(sample));
      return h(
        `span.key.${tone}`,
        {},
        `${label} `,
        h("b", {}, known ? rounded(value(sample)) : "–"),
      );
    });
    fill(legend, values, sample && h("span.faint", {}, `at ${exact(sample.atUnixMs).slice(11)}`));
    cursor.setAttribute("d", pointed ? `M${x(pointed)} 0V100` : "");
  };
  const point = (/** @type {PointerEvent} */ event) => {
    const { left, width } = plot.getBoundingClientRect();
    read(samples.find((it) => it.atUnixMs >= time((event.clientX - left) / width) - SAMPLE_MS / 2));
  };
  const plot = svg(
    "svg",
    {
      viewBox: "0 0 100 100",
      preserveAspectRatio: "none",
      "aria-hidden": "true",
      onpointermove: point,
      onpointerleave: () => read(undefined),
    },
    svg("path.grid", { d: QUARTERS.map((it) => `M0 ${100 * it}H100M${100 * it} 0V100`).join("") }),
    lines.reverse(),
    cursor,
  );
  read(undefined);
  return h(
    "figure.card.chart",
    {},
    h("figcaption", {}, title),
    h(
      "div.y",
      {},
      QUARTERS.map((it) => h("span", {}, COMPACT.format(top * it))),
    ),
    plot,
    h(
      "div.x",
      {},
      QUARTERS.map((it) => h("span", {}, exact(time(it)).slice(11, 16))),
    ),
    legend,
  );
}
