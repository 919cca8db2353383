// Charts the length, the draws and the seat scores of a config's self-play games. A `span` is an entry of
// `GET /metrics/selfplay`.

import { h } from "./dom.js";
import { card, cardWidth } from "./cards.js";
import { GAMES_AXIS } from "./axes.js";
import { chart, legendList } from "./chart.js";
import { pluralize } from "./text.js";

const MIN_CHART_WIDTH = 320;
/** The least height of the axis of draws, so that a few draws do not fill the chart. */
const MIN_DRAWS_PERCENT = 10;

const formatPercent = (percent) => `${percent.toFixed(1)} %`;
const formatMoves = (moves) => `${moves.toFixed(1)} moves`;
const toPercent = (share) => (share === undefined ? undefined : 100 * share);
const PERCENT_AXIS = { format: formatPercent, formatTick: (percent) => `${percent} %` };

/** Build the line of one statistic. It has a gap where the jobs did not report the statistic. */
function buildLine(name, kind, spans, readValue, format) {
  const values = spans.map(readValue);
  const points = spans
    .map((span, index) => ({ x: span.end_games, y: values[index], gap: values[index - 1] === undefined }))
    .filter((point) => point.y !== undefined)
    .map((point, _, all) => ({ ...point, mark: all.length < 20 || point.gap, tooltip: format(point.y) }));
  const latest = values.at(-1);
  return { name, kind, points, now: latest === undefined ? "" : format(latest) };
}

const findHighest = (lines) => Math.max(...lines.flatMap((line) => line.points.map((point) => point.y)));

function describeLengthChart(spans) {
  const lines = [buildLine("Mean", 0, spans, (span) => span.mean_moves, formatMoves)];
  return { id: "game-length", title: "Game length", lines, options: { low: 0, high: 1.15 * findHighest(lines), formatTick: null } };
}

function describeDrawsChart(spans) {
  const lines = [buildLine("Drawn", 0, spans, (span) => toPercent(span.draw_share), formatPercent)];
  if (spans.some((span) => span.cut_off_share)) lines.push(buildLine("Cut off", 1, spans, (span) => toPercent(span.cut_off_share), formatPercent));
  const high = Math.min(Math.max(1.15 * findHighest(lines), MIN_DRAWS_PERCENT), 100);
  return { id: "draws", title: "Draws", lines, options: { ...PERCENT_AXIS, low: 0, high } };
}

function describeSeatChart(spans) {
  const seats = Math.max(...spans.map((span) => span.seat_scores?.length ?? 0));
  const lines = Array.from({ length: seats }, (_, seat) => buildLine(`Seat ${seat + 1}`, seat, spans, (span) => toPercent(span.seat_scores?.[seat]), formatPercent));
  return { id: "seat-scores", title: "Score by seat", lines, options: { ...PERCENT_AXIS, low: 0, high: 100, guides: [[100 / seats, ""]] } };
}

/** Render a card with a chart for each statistic that the games provide, or nothing if they provide none. */
export function selfplayCard(spans) {
  if (!spans.length) return null;
  const charts = [describeLengthChart, describeDrawsChart, describeSeatChart]
    .map((describeChart) => describeChart(spans))
    .map((entry) => ({ ...entry, lines: entry.lines.filter((line) => line.points.length) }))
    .filter(({ lines }) => lines.length);
  if (!charts.length) return null;
  const columns = cardWidth() >= charts.length * MIN_CHART_WIDTH ? charts.length : 1;
  const width = Math.floor((cardWidth() - 16 * (columns - 1)) / columns);
  const range = { from: Math.min(...spans.map((span) => span.start_games)), to: Math.max(...spans.map((span) => span.end_games)) };
  // The default density would leave a narrow chart with a single label.
  const xAxis = { ...GAMES_AXIS, ticks: (from, to, maxTicks) => GAMES_AXIS.ticks(from, to, Math.max(maxTicks, 4.5)) };
  return card("selfplay", h("h2", null, "Self-play games", h("small", null, `The figures are those of the last point, which covers ${pluralize(spans.at(-1).games, "game")}.`)),
    h("div", { class: `curve-charts columns-${columns}` }, charts.map(({ id, title, lines, options }) => h("section", { key: id, id },
      h("h3", null, title), legendList(lines),
      chart(lines, { ...range, ...options, label: `${title} by games played`, xAxis, width, height: 190 })))),
    charts.some(({ id }) => id === "seat-scores") && h("p", { class: "dim" }, "A win scores 100 %, and a draw is divided among the seats. The dashed line marks an equal share."));
}
