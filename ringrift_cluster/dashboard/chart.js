// SVG charts: line charts with confidence bands, sparklines, and bars for SPRT progress and Elo intervals.

import { h, svg } from "./dom.js";
import { formatCompact, formatTime, formatTimeTick, number, signed } from "./text.js";

const scale = (from, to, low, high) => (value) => low + ((value - from) / (to - from || 1)) * (high - low);

/** Build the SVG path of a line, with a gap at each null value. */
function linePath(values, x, y) {
  let command = "M";
  let pathData = "";
  values.forEach((value, index) => {
    if (value === null) {
      command = "M";
    } else {
      pathData += `${command}${x(index).toFixed(1)} ${y(value).toFixed(1)}`;
      command = "L";
    }
  });
  return pathData;
}

/** Draw a small line chart without axes. */
export function sparkline(values, label) {
  const samples = values.filter((value) => value !== null);
  if (samples.length < 2) return svg("svg", { class: "spark", viewBox: "0 0 120 24", "aria-hidden": "true" });
  const maxValue = Math.max(...samples) || 1;
  const line = linePath(values, scale(0, values.length - 1, 1, 119), scale(0, maxValue, 22, 2));
  return svg("svg", { class: "spark", viewBox: "0 0 120 24", preserveAspectRatio: "none", role: "img", "aria-label": label },
    svg("path", { d: line, class: "line" }));
}

/** Return about `maxTicks` round values between `low` and `high`. */
function ticks(low, high, maxTicks) {
  const minStep = (high - low) / maxTicks || 1;
  const power = 10 ** Math.floor(Math.log10(minStep));
  const step = [1, 2, 5, 10].map((n) => n * power).find((n) => n >= minStep);
  const values = [];
  for (let value = Math.ceil(low / step) * step; value <= high + step / 1000; value += step) values.push(Number(value.toPrecision(12)));
  return values;
}

const MINUTE_MS = 60_000;
const TICK_INTERVALS_MS = [1, 5, 15, 60, 180, 360, 720, 1440, 2880, 10_080, 40_320, 120_960].map((minutes) => minutes * MINUTE_MS);

/** Return [timestamp, label] ticks for a time axis, aligned to the hours and days of the browser's time zone. */
export function timeTicks(from, to, maxTicks) {
  const step = TICK_INTERVALS_MS.find((interval) => (to - from) / interval <= maxTicks) ?? (to - from) / maxTicks;
  const zoneOffsetMs = new Date(to).getTimezoneOffset() * MINUTE_MS;
  const result = [];
  for (let timeMs = Math.ceil((from - zoneOffsetMs) / step) * step + zoneOffsetMs; timeMs <= to; timeMs += step) result.push([timeMs, formatTimeTick(timeMs, step)]);
  return result;
}

/**
 * The x-axis types. `describe` formats a value, `ticks` returns the ticks in a range, and `end` labels the end of the
 * axis.
 */
const TIME_AXIS = { describe: formatTime, ticks: timeTicks, end: "now" };
export const STEP_AXIS = {
  describe: (step) => `step ${number(step)}`,
  ticks: (from, to, maxTicks) => ticks(from, to, maxTicks).filter(Number.isInteger).map((step) => [step, formatCompact(step)]),
  end: "steps",
};
export const GPU_HOURS_AXIS = {
  describe: (hours) => `after ${Number(hours.toPrecision(3))} GPU-hours`,
  ticks: (from, to, maxTicks) => ticks(from, to, maxTicks).map((hours) => [hours, String(hours)]),
  end: "GPU-hours",
};

/**
 * Return the points in the visible range. Only the last point in each pixel column is kept, to bound the drawing time.
 */
function visiblePoints(points, x, from, to) {
  const pointByPixel = new Map();
  let precedingPoint = null;
  for (const point of points) {
    if (point.x < from) precedingPoint = point;
    else if (point.x <= to) {
      const pixel = Math.round(x(point.x));
      pointByPixel.set(pixel, pointByPixel.get(pixel)?.gap ? { ...point, gap: true } : point);
    }
  }
  return [...(precedingPoint ? [{ ...precedingPoint, x: from, mark: false }] : []), ...pointByPixel.values()];
}

/**
 * Return the vertices of a line. A `stepped` line holds each value until the next point, and the last value until
 * `end`.
 */
function lineVertices(points, value, x, y, stepped, end) {
  const vertices = [];
  points.forEach((point, index) => {
    vertices.push([x(point.x), y(value(point)), point.gap]);
    if (stepped) vertices.push([x(points[index + 1]?.x ?? end), y(value(point))]);
  });
  return vertices;
}

const toPathData = (vertices) => vertices.map(([left, top, gap], index) => `${index && !gap ? "L" : "M"}${left.toFixed(1)} ${top.toFixed(1)}`).join("");

/**
 * Marker shapes, so that lines differ in more than color. Line 0 has circles, line 1 squares, line 2 triangles, and so
 * on.
 */
export const SHAPES = [
  (r) => `M${-r} 0a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0Z`,
  (r) => `M${-r} ${-r}H${r}V${r}H${-r}Z`,
  (r) => `M0 ${-1.2 * r}L${1.2 * r} ${r}H${-1.2 * r}Z`,
  (r) => `M0 ${-1.4 * r}L${1.4 * r} 0L0 ${1.4 * r}L${-1.4 * r} 0Z`,
  (r) => `M0 ${1.2 * r}L${1.2 * r} ${-r}H${-1.2 * r}Z`,
  (r) => `M${-r} ${-r}L${r} ${r}M${r} ${-r}L${-r} ${r}`,
];
const shape = (kind, left, top, r, properties) =>
  svg("path", { d: SHAPES[kind % SHAPES.length](r), transform: `translate(${left.toFixed(1)} ${top.toFixed(1)})`, ...properties });

/** Draw the marker of a line for use in a legend. */
const legendMarker = (kind) => svg("svg", { class: `key c${kind % SHAPES.length}`, viewBox: "-6 -6 12 12", "aria-hidden": "true" }, shape(kind, 0, 0, 4, { class: "mark" }));

/**
 * Return a vertical position for each label that is close to its preferred position and does not overlap other labels.
 */
function spreadLabels(preferredTops, spacing, bottom) {
  const labels = preferredTops.map((top, index) => [top, index]).sort((a, b) => a[0] - b[0]);
  labels.forEach((label, n) => { if (n) label[0] = Math.max(label[0], labels[n - 1][0] + spacing); });
  labels.reverse().forEach((label, n) => { label[0] = Math.min(label[0], n ? labels[n - 1][0] - spacing : bottom); });
  const tops = [];
  for (const [top, index] of labels) tops[index] = top;
  return tops;
}

/** Return the point of a line at an x value: the preceding point for a stepped line, otherwise the nearest point. */
function pointAt(line, xValue) {
  if (xValue > line.until) return undefined;
  const last = line.points.findLast((point) => point.x <= xValue);
  if (line.stepped || !last) return last;
  const next = line.points.find((point) => point.x > xValue);
  return next && next.x - xValue < xValue - last.x ? next : last;
}

/**
 * Draw a line chart. The values under the pointer or the keyboard cursor are shown below the chart.
 *
 * A line has a `name`, a current value `now`, a `note`, a style index `kind`, and `points` of the form {x, y, error,
 * mark, hollow, tooltip, gap}. A point with `gap` is not connected to the previous point. A `pointsOnly` line has no
 * connecting segments, and a `faint` line is thin. A `stepped` line can end early, at `until`. `xAxis` is TIME_AXIS,
 * STEP_AXIS or GPU_HOURS_AXIS.
 */
export function chart(lines, { label, from, to, width, height = 300, low, high, unit = "", inlineLegend = false, format = number, empty = "", xAxis = TIME_AXIS }) {
  const [left, top, bottom] = [56, 18, 24];
  const right = width - (inlineLegend ? 210 : 10);
  const x = scale(from, to, left, right);
  const visibleLines = lines.map((line) => ({ ...line, points: visiblePoints(line.points, x, from, to) }));
  const allPoints = visibleLines.flatMap((line) => line.points);
  const errorMargin = (point) => point.error ?? 0;
  const minValue = low ?? Math.min(...allPoints.map((point) => point.y - errorMargin(point)));
  const maxValue = high ?? Math.max(...allPoints.map((point) => point.y + errorMargin(point)));
  const padding = (maxValue - minValue) * 0.06 || 1;
  const [yMin, yMax] = allPoints.length ? [low ?? minValue - padding, high ?? maxValue + padding] : [0, 1];
  const y = scale(yMin, yMax, height - bottom, top);
  const legendLines = inlineLegend ? visibleLines.filter((line) => !line.pointsOnly) : [];
  const legendTops = inlineLegend ? spreadLabels(legendLines.map((line) => (line.points.length ? y(line.points.at(-1).y) : height - bottom)), 32, height - bottom - 8) : [];

  const cursor = svg("line", { key: "cursor", class: "cursor", unmanaged: true, y1: top, y2: height - bottom, visibility: "hidden" });
  const readout = h("p", { class: "reading", "aria-live": "polite", unmanaged: true });
  const cursorElements = (target) => [target.querySelector(".cursor"), target.parentElement.querySelector(".reading")];
  const xValues = [...new Set(allPoints.map((point) => point.x))].sort((a, b) => a - b);
  const showValuesAt = (target, xValue) => {
    const [line, text] = cursorElements(target);
    line.dataset.at = xValue;
    for (const end of ["x1", "x2"]) line.setAttribute(end, x(xValue));
    line.setAttribute("visibility", "visible");
    const values = visibleLines.map((series) => [series, pointAt(series, xValue)]).filter(([, point]) => point);
    text.textContent = `${xAxis.describe(xValue)}: ${values.map(([series, point]) => [series.name, point.tooltip ?? format(point.y)].filter(Boolean).join(" ")).join(", ") || "no data"}`;
  };
  const hideValues = ({ currentTarget: target }) => {
    const [line, text] = cursorElements(target);
    line.setAttribute("visibility", "hidden");
    text.textContent = "";
  };
  const onKeyDown = (event) => {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!direction || !xValues.length) return;
    event.preventDefault();
    const cursorX = Number(cursorElements(event.currentTarget)[0].dataset.at ?? to);
    showValuesAt(event.currentTarget, (direction < 0 ? xValues.findLast((value) => value < cursorX) : xValues.find((value) => value > cursorX)) ?? (direction < 0 ? xValues[0] : to));
  };
  const onPointerMove = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const xValue = from + (((event.clientX - box.left) * (width / box.width) - left) / (right - left)) * (to - from);
    showValuesAt(event.currentTarget, Math.min(Math.max(xValue, from), to));
  };

  return h("figure", { class: "chart" },
    svg("svg", { viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": label, tabindex: allPoints.length ? 0 : null, onpointermove: allPoints.length ? onPointerMove : null, onpointerleave: hideValues, onkeydown: onKeyDown },
      svg("text", { x: left - 8, y: 10, "text-anchor": "end" }, unit),
      allPoints.length > 0 && ticks(yMin, yMax, height / 60).map((value) => [
        svg("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }),
        svg("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
      ]),
      svg("line", { class: "axis", x1: left, x2: right, y1: height - bottom, y2: height - bottom }),
      xAxis.ticks(from, to, Math.max((right - left) / 100, 2)).filter(([value]) => x(value) < right - Math.max(56, 9 * xAxis.end.length)).map(([value, text]) =>
        svg("text", { x: x(value), y: height - 6, "text-anchor": "middle" }, text)),
      svg("text", { x: right, y: height - 6, "text-anchor": "end" }, xAxis.end),
      !allPoints.length && svg("text", { class: "none", x: (left + right) / 2, y: height / 2, "text-anchor": "middle" }, empty),
      visibleLines.map((line, n) => {
        const { points, kind = n, stepped, until = to } = line;
        const edge = (sign) => lineVertices(points, (point) => point.y + sign * errorMargin(point), x, y, stepped, until);
        const marks = points.filter((point) => point.mark !== false);
        return points.length > 0 && svg("g", { class: `c${kind % SHAPES.length}${line.faint ? " faint" : ""}` },
          points.some((point) => point.error) && (points.length > 1 || stepped
            ? svg("path", { class: "band", d: `${toPathData([...edge(1), ...edge(-1).reverse()])}Z` })
            : svg("line", { class: "interval", x1: x(points[0].x), x2: x(points[0].x), y1: y(points[0].y - errorMargin(points[0])), y2: y(points[0].y + errorMargin(points[0])) })),
          !line.pointsOnly && svg("path", { class: "series", d: toPathData(lineVertices(points, (point) => point.y, x, y, stepped, until)) }),
          marks.length < (right - left) / 8 && marks.map((point) => shape(kind, x(point.x), y(point.y), 3, { class: point.hollow ? "mark hollow" : "mark" })));
      }),
      legendLines.map((line, n) => svg("a", { href: line.href, class: `c${(line.kind ?? n) % SHAPES.length}` },
        shape(line.kind ?? n, right + 14, legendTops[n] - 4, 4, { class: "mark" }),
        svg("text", { class: "name", x: right + 24, y: legendTops[n] }, [line.name, line.now].filter(Boolean).join("  ")),
        svg("text", { x: right + 24, y: legendTops[n] + 14 }, line.note))),
      cursor),
    readout);
}

/** Draw a chart with a legend, which is at the ends of the lines, or below the chart on narrow screens. */
export function chartWithLegend(lines, options) {
  const inlineLegend = options.width >= 500;
  return [
    chart(lines, { ...options, inlineLegend }),
    !inlineLegend && h("ul", { class: "key-list" }, lines.filter((line) => !line.pointsOnly).map(({ kind, href, name, now, note }) => h("li", null,
      legendMarker(kind), h(href ? "a" : "span", { href }, h("strong", null, name)), ` ${now ?? ""} `, h("span", { class: "dim" }, note)))),
  ];
}

/**
 * Convert a metric's history to chart points. `from` and `step` are in seconds, and a null value is a missing sample.
 */
export const historyPoints = (values, from, step) =>
  values.map((value, index) => ({ x: (from + index * step) * 1000, y: value, mark: false, gap: values[index - 1] === null })).filter((point) => point.y !== null);

/** Draw the log-likelihood ratio of an SPRT between its rejection and acceptance bounds. */
export function sprtBar({ llr, lower, upper }) {
  const x = scale(lower, upper, 6, 314);
  const markerX = Math.min(Math.max(x(llr), 6), 314);
  const description = `log-likelihood ratio ${signed(llr, 2)}; rejected at ${signed(lower, 2)}, accepted at ${signed(upper, 2)}`;
  return svg("svg", { class: "range-bar", viewBox: "0 0 320 14", preserveAspectRatio: "none", role: "img", "aria-label": description },
    svg("title", null, description),
    svg("line", { class: "track", x1: 6, x2: 314, y1: 7, y2: 7 }),
    svg("line", { class: "zero", x1: x(0), x2: x(0), y1: 3, y2: 11 }),
    svg("line", { class: "done", x1: x(0), x2: markerX, y1: 7, y2: 7 }),
    svg("circle", { cx: markerX, cy: 7, r: 4 }));
}

/** Draw an Elo difference and its confidence interval on an axis that is centered on zero. */
export function intervalBar(low, elo, high) {
  const extent = Math.max(Math.abs(low), Math.abs(high), 50);
  const x = scale(-extent, extent, 6, 314);
  const description = `${signed(elo)} Elo (${signed(low)} to ${signed(high)})`;
  return svg("svg", { class: "range-bar", viewBox: "0 0 320 14", preserveAspectRatio: "none", role: "img", "aria-label": description },
    svg("title", null, description),
    svg("line", { class: "track", x1: 6, x2: 314, y1: 7, y2: 7 }),
    svg("line", { class: "zero", x1: x(0), x2: x(0), y1: 2, y2: 12 }),
    svg("line", { class: "done", x1: x(low), x2: x(high), y1: 7, y2: 7 }),
    svg("circle", { cx: x(elo), cy: 7, r: 4 }));
}
