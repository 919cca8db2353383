// The chart of a config's champion ratings, and the buttons that select its axis and its time range.

import { h, svg } from "./dom.js";
import { setParams } from "./address.js";
import { GAMES_AXIS, GENERATION_AXIS } from "./axes.js";
import { chart } from "./chart.js";
import { describePeriod, describeRatedPeriod, isRollback } from "./champions.js";
import { toLocalTime } from "./polling.js";
import { formatRating, join, margin95, signed } from "./text.js";

const DAY_MS = 86_400_000;
const RANGES = [["1 day", DAY_MS], ["7 days", 7 * DAY_MS], ["All", Infinity]];
/** The margin of a rating includes the errors of all earlier generations, so it could flatten the curve of a long run. */
export const MIN_ELO_BAND_ROOM = 200;
let selectedRange = 1;

const selectRange = (index) => () => { selectedRange = index; dispatchEvent(new Event("draw")); };

export const rangeButtons = () => h("p", { class: "segments", role: "group", "aria-label": "Time range" }, RANGES.map(([title], index) =>
  h("button", { "aria-pressed": String(index === selectedRange), onclick: selectRange(index) }, title)));

/** Build the chart line of a config's champions, with a step at each change of champion. */
export const championLine = (history, kind = 0) => ({
  name: history.name, kind, stepped: true,
  points: history.steps.map((period) => ({ x: toLocalTime(period.started_at_ms), y: period.elo, error: margin95(period.stderr), ringed: isRollback(period), label: `g${period.generation}`, tooltip: describeRatedPeriod(period) })),
});

/** The alternatives to the time axis. `field` is the position of a model or of a champion's period on the axis. */
export const PROGRESS_AXES = new Map([["games", { field: "games_seen", xAxis: GAMES_AXIS }], ["generations", { field: "generation", xAxis: GENERATION_AXIS }]]);

export function axisButtons(selectedAxis) {
  const button = (axis, title) => h("button", { name: axis || "time", "aria-pressed": String(axis === selectedAxis), onclick: () => setParams({ axis }) }, title);
  return h("p", { class: "segments", role: "group", "aria-label": "Horizontal axis" }, button("", "Time"), button("games", "Games"), button("generations", "Generations"));
}

/** Build the line of the champions on one of `PROGRESS_AXES`. A restored champion has one point, at its creation. */
export function championProgressLine({ name, steps }, { field }) {
  const latestPeriods = [...new Map(steps.map((period) => [period.model, period])).values()];
  const points = latestPeriods.map((period) => ({
    x: period[field], y: period.elo, error: margin95(period.stderr), ringed: period.is_rolled_back, label: `g${period.generation}`,
    tooltip: `${formatRating(period)} (95 % CI, ${join([`g${period.generation}`, period.is_rolled_back && "rolled back"])})`,
  }));
  return { name, kind: 0, points: points.sort((a, b) => a.x - b.x) };
}

/** Return the chart options for one of `PROGRESS_AXES`, which span all points. */
export function selectProgressRange(lines, { xAxis }) {
  const positions = lines.flatMap((line) => line.points.map((point) => point.x));
  const from = positions.length ? Math.min(...positions) : 0;
  return { xAxis, from, to: Math.max(from + 1, ...positions) };
}

/** Describe the recent change of a config's rating, such as "+86 since yesterday". */
export function describeGain(history) {
  if (history.steps.length < 2) return "first model";
  if (!history.changes) return "no new champion since yesterday";
  return `${history.gain ? signed(history.gain) : "±0"} ${describePeriod([history])}`;
}

/** Return the selected time range as {from, to}. It starts no earlier than the first point. */
export function selectTimeRange(lines) {
  const now = Date.now();
  const earliestMs = Math.min(now - 60_000, ...lines.flatMap((line) => line.points.slice(0, 1).map((point) => point.x)));
  return { from: Math.max(earliestMs, now - RANGES[selectedRange][1]), to: now };
}

export const eloChart = (lines, options) =>
  chart(lines, { ...selectTimeRange(lines), label: `Elo of ${lines[0].name}`, unit: "Elo", empty: "No model is rated yet", minBandRoom: MIN_ELO_BAND_ROOM, ...options });

/** Draw the points of a champion line without axes. Sparklines that are compared must get the same range. */
export function eloSparkline(points, { from, to, low, high }, label) {
  const x = (point) => (1 + (118 * Math.max(point.x - from, 0)) / (to - from)).toFixed(1);
  const y = (point) => (22 - (20 * (point.y - low)) / (high - low || 1)).toFixed(1);
  const steps = points.map((point, index) => (index ? `H${x(point)}V${y(point)}` : `M${x(point)} ${y(point)}`));
  return points.length > 0 && svg("svg", { class: "spark", viewBox: "0 0 120 24", preserveAspectRatio: "none", role: "img", "aria-label": label },
    svg("path", { d: `${steps.join("")}H119`, class: "line" }));
}
