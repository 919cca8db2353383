// Bars for Elo intervals, SPRT progress and match scores. Positions are percentages, so a bar fits any width.

import { h, svg } from "./dom.js";
import { formatEloDifference, isFiniteElo, margin95, number, signed } from "./text.js";

const MAX_TICKS = 6;
const percent = (fraction) => `${(100 * Math.min(Math.max(fraction, 0), 1)).toFixed(2)}%`;
const rule = (className, x1, x2, y1, y2 = y1) => svg("line", { class: className, x1, x2, y1, y2 });
const bar = (label, ...parts) => svg("svg", { class: "elo-bar", role: "img", "aria-label": label }, svg("title", null, label), parts);

/** Return a scale that covers the values and has round ticks. `position` converts a value to a percentage. */
function buildScale(values, formatTick, minSpan) {
  const [lowest, highest] = [Math.min(...values), Math.max(...values)];
  const span = Math.max(highest - lowest, minSpan);
  const from = (lowest + highest) / 2 - 0.56 * span;
  const to = (lowest + highest) / 2 + 0.56 * span;
  const power = 10 ** Math.floor(Math.log10((to - from) / MAX_TICKS));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((candidate) => (to - from) / candidate <= MAX_TICKS);
  const ticks = [];
  for (let count = Math.ceil(from / step); count * step <= to; count += 1) ticks.push(count * step || 0); // avoids "-0"
  return { ticks, formatTick, position: (value) => percent((value - from) / (to - from)) };
}

/** Return the scale that several Elo differences share. It includes zero, and leaves room for open intervals. */
export function differenceScale(estimates) {
  const values = [0, ...estimates.flatMap(({ elo, elo_low: low, elo_high: high }) => [low, elo, high]).filter(isFiniteElo)];
  const room = 0.15 * Math.max(Math.max(...values) - Math.min(...values), 50);
  if (estimates.some(({ elo_high: high }) => !isFiniteElo(high))) values.push(Math.max(...values) + room);
  if (estimates.some(({ elo_low: low }) => !isFiniteElo(low))) values.push(Math.min(...values) - room);
  return buildScale(values, (tick) => (tick ? signed(tick) : "0"), 10);
}

const ratingInterval = ({ elo, stderr }) => [elo - margin95(stderr), elo + margin95(stderr)];

/** Return the scale that several ratings share. */
export const ratingScale = (ratings) => buildScale(ratings.flatMap(ratingInterval), number, 50);

/** Draw the labels of a scale, above or below the bars that use it. */
export const scaleAxis = ({ ticks, position, formatTick }) => svg("svg", { class: "elo-axis", "aria-hidden": "true" },
  ticks.map((tick) => svg("text", { x: position(tick), y: 12, "text-anchor": "middle" }, formatTick(tick))));

const gridLines = ({ ticks, position }) => ticks.map((tick) => rule(tick ? "tick" : "tick origin", position(tick), position(tick), 0, "100%"));
export const emptyBar = (scale) => svg("svg", { class: "elo-bar", "aria-hidden": "true" }, gridLines(scale));
const arrowHead = (x, direction) => svg("svg", { class: "arrow", x, y: "50%" }, svg("path", { d: `M${-7 * direction} -6L${2 * direction} 0L${-7 * direction} 6Z` }));

/** Draw an Elo difference and its confidence interval. An open end of the interval is an arrow. */
export function differenceBar(estimate, scale) {
  const { elo, elo_low: low, elo_high: high } = estimate;
  const [start, end] = [isFiniteElo(low) ? scale.position(low) : "1%", isFiniteElo(high) ? scale.position(high) : "99%"];
  return bar(formatEloDifference(estimate), gridLines(scale),
    svg("g", { class: low > 0 ? "ahead" : high < 0 ? "behind" : "even" },
      rule("span", start, end, "50%"),
      !isFiniteElo(low) && arrowHead(start, -1),
      !isFiniteElo(high) && arrowHead(end, 1),
      isFiniteElo(elo) && svg("circle", { cx: scale.position(elo), cy: "50%", r: 4.5 })));
}

/** Draw a rating and its confidence interval. `className` selects the color. */
export function ratingBar(rating, scale, className) {
  const [low, high] = ratingInterval(rating);
  return bar(`${number(low)} to ${number(high)} Elo`, gridLines(scale),
    svg("g", { class: className }, rule("span", scale.position(low), scale.position(high), "50%"), svg("circle", { cx: scale.position(rating.elo), cy: "50%", r: 4.5 })));
}

export const formatBounds = ({ lower, upper }) => `(${signed(lower, 2)}, ${signed(upper, 2)})`;

/** Draw the log-likelihood ratio of an SPRT between its two bounds. */
export function llrBar(sprt) {
  const position = (value) => percent((value - sprt.lower) / (sprt.upper - sprt.lower));
  return bar(`log-likelihood ratio and bounds: ${signed(sprt.llr, 2)} ${formatBounds(sprt)}`,
    rule("range", 0, "100%", "50%"),
    // The ratio of a two-sided test rises whichever player is stronger.
    svg("g", { class: sprt.method === "two-sided" ? "even" : sprt.llr < 0 ? "behind" : "ahead" }, rule("progress", position(0), position(sprt.llr), "50%")),
    rule("tick origin", position(0), position(0), "15%", "85%"));
}

export const formatScore = ({ wins, draws, losses }) => [wins, draws, losses].map(number).join("–");

/** Draw the shares of won, drawn and lost games. The numbers must be shown beside it. */
export function scoreBar({ wins, draws, losses }) {
  const games = wins + draws + losses || 1;
  const share = (className, before, count) => svg("rect", { class: className, x: percent(before / games), width: percent(count / games), height: "100%" });
  return h("span", { class: "score-bar" }, svg("svg", { "aria-hidden": "true" }, share("wins", 0, wins), share("draws", wins, draws), share("losses", wins + draws, losses)));
}

/** Render [label, value, detail] triples as a row of large figures. */
export const keyFigures = (figures) => h("dl", { class: "key-figures" }, figures.filter(Boolean).map(([label, value, detail]) =>
  h("div", { key: label }, h("dt", null, label), h("dd", null, h("strong", null, value), detail && h("div", { class: "dim" }, detail)))));
