// SVG charts: line charts with confidence bands, sparklines, and a bar for SPRT progress.

import { h, svg } from "./dom.js";
import { TIME_AXIS, valueTicks } from "./axes.js";
import { number } from "./text.js";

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

/** Draw a small line chart without axes. The line starts at the first value, so a short history fills the width. */
export function sparkline(allValues, label) {
  const values = allValues.slice(Math.max(allValues.findIndex((value) => value !== null), 0));
  const samples = values.filter((value) => value !== null);
  if (samples.length < 2) return svg("svg", { class: "spark", viewBox: "0 0 120 24", "aria-hidden": "true" });
  const maxValue = Math.max(...samples) || 1;
  const line = linePath(values, scale(0, values.length - 1, 1, 119), scale(0, maxValue, 22, 2));
  return svg("svg", { class: "spark", viewBox: "0 0 120 24", preserveAspectRatio: "none", role: "img", "aria-label": label },
    svg("path", { d: line, class: "line" }));
}

const MAX_STEPS = 1000;
/** The room for the labels of the y-axis, which grows for long labels. */
const MIN_LEFT = 56;

/**
 * Return the points in the visible range. To bound the drawing time, each pixel column of a line keeps only its last
 * point, and its ringed points. A `stepped` line of up to `MAX_STEPS` points keeps them all, because even a short step
 * is part of its history.
 */
function visiblePoints(points, x, from, to, stepped) {
  const keepsAllPoints = stepped && points.length <= MAX_STEPS;
  const pointByPixel = new Map();
  let precedingPoint = null;
  for (const point of points) {
    if (point.x < from) precedingPoint = point;
    else if (point.x <= to) {
      const pixel = keepsAllPoints || point.ringed ? `point ${pointByPixel.size}` : Math.round(x(point.x));
      pointByPixel.set(pixel, pointByPixel.get(pixel)?.gap ? { ...point, gap: true } : point);
    }
  }
  return [...(precedingPoint ? [{ ...precedingPoint, x: from, reportedX: precedingPoint.x, mark: false, ringed: false, label: "" }] : []), ...pointByPixel.values()];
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

/** Return the CSS classes of a line. Once all colors are used, they repeat with dashes and then with dots. */
const lineClass = (kind) => `c${kind % SHAPES.length} dash${Math.floor(kind / SHAPES.length) % 3}`;

/** Draw the marker of a line for use in a legend. */
export const legendMarker = (kind, dashed = false) => svg("svg", { class: `key wide ${lineClass(kind)}${dashed ? " dashed" : ""}`, viewBox: "-16 -6 32 12", "aria-hidden": "true" },
  svg("path", { class: "series", d: "M-16 0H16" }), shape(kind, 0, 0, 4, { class: dashed ? "mark hollow" : "mark" }));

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

/** Return the labelled points that have room for their label. Earlier lines and later points take precedence. */
function spacedLabels(lines, x) {
  const labelled = [];
  for (const point of lines.flatMap((line) => line.points.toReversed())) {
    if (point.label && labelled.every((other) => Math.abs(x(other.x) - x(point.x)) > 44)) labelled.push(point);
  }
  return labelled;
}

const nearestPoint = (points, xValue) => points.reduce((nearest, point) => (Math.abs(point.x - xValue) < Math.abs(nearest.x - xValue) ? point : nearest), points[0]);

/** Return the point of a line at an x value: the preceding point for a stepped line, otherwise the nearest point. */
function pointAt(line, xValue) {
  if (xValue > line.until || !(xValue >= line.points[0]?.x)) return undefined;
  return line.stepped ? line.points.findLast((point) => point.x <= xValue) : nearestPoint(line.points, xValue);
}

/**
 * Draw a line chart. The values under the pointer or the keyboard cursor are shown below the chart.
 *
 * A line has a `name`, a current value `now`, a `note`, a style index `kind`, and `points` of the form {x, y, error,
 * low, high, mark, hollow, ringed, label, tooltip, gap}. The interval of a point is `error` on each side, or from `low` to `high`;
 * an infinite bound is open, and is drawn to the edge of the chart with an arrowhead. A `dashed` line is dashed. A
 * point with `gap` is not connected to the previous point. A `pointsOnly` line has no connecting segments, and the
 * `raw` points of a smoothed line are drawn faintly behind it. A `stepped` line can end early, at `until`. `guides`
 * lists horizontal lines as [value, label]. `formatTick` labels the y-axis; with null, the labels are the exact values.
 * With `log`, the y-axis is logarithmic and omits values that are not positive. With `minBandRoom`, the y-axis extends
 * beyond the values by at most that amount or by their range, and cuts off wider intervals.
 */
export function chart(lines, { label, from, to, width, height = 300, low, high, unit = "", inlineLegend = false, format = number, formatTick = format, empty = "", xAxis = TIME_AXIS, guides = [], log = false, minBandRoom = Infinity }) {
  const [top, bottom] = [18, 24];
  const right = width - (inlineLegend ? 210 : 10);
  const drawablePoints = (points, stepped) => visiblePoints(log ? points.filter((point) => point.y > 0) : points, scale(from, to, MIN_LEFT, right), from, to, stepped);
  const visibleLines = lines.map((line) => ({ ...line, points: line.until < from ? [] : drawablePoints(line.points, line.stepped), raw: line.raw ? drawablePoints(line.raw) : [] }));
  const allPoints = visibleLines.flatMap((line) => line.points);
  const lowestY = allPoints.reduce((lowest, point) => Math.min(lowest, point.y), Infinity);
  const highestY = allPoints.reduce((highest, point) => Math.max(highest, point.y), -Infinity);
  const bandRoom = Math.max(highestY - lowestY, minBandRoom);
  const limitToRoom = (value) => (bandRoom < Infinity ? Math.min(Math.max(value, lowestY - bandRoom), highestY + bandRoom) : value);
  const bound = (point, sign) => limitToRoom((sign > 0 ? point.high : point.low) ?? point.y + sign * (point.error ?? 0));
  const [toAxis, fromAxis] = log ? [Math.log10, (position) => 10 ** position] : [Number, Number];
  const positions = [...visibleLines.flatMap((line) => [...line.points, ...line.raw]).flatMap((point) => [bound(point, -1), point.y, bound(point, 1)]), ...guides.map(([value]) => value)].map(toAxis).filter(Number.isFinite);
  const minValue = low ?? positions.reduce((a, b) => Math.min(a, b), Infinity);
  const maxValue = high ?? positions.reduce((a, b) => Math.max(a, b), -Infinity);
  const isFlat = maxValue - minValue <= Math.abs(maxValue) * 1e-9;
  const padding = isFlat ? Math.abs(maxValue) * 0.1 || 1 : (maxValue - minValue) * 0.06;
  const [yMin, yMax] = allPoints.length ? [low ?? minValue - padding, high ?? maxValue + padding] : [0, 1];
  const y = (value) => (Number.isFinite(value) ? scale(yMin, yMax, height - bottom, top)(toAxis(value)) : value > 0 ? top : height - bottom);
  const yTicks = allPoints.length ? valueTicks(fromAxis(yMin), fromAxis(yMax), height / 60, { log, format: formatTick === number ? null : formatTick }) : [];
  const left = Math.max(MIN_LEFT, ...yTicks.map(([, text]) => 12 + 7.5 * text.length));
  const x = scale(from, to, left, right);
  const labelledPoints = new Set(spacedLabels(visibleLines, x));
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
    const values = visibleLines.map((series) => [series, pointAt(series, xValue)]).filter(([, point]) => point)
      .sort(([, a], [, b]) => (b.x === xValue) - (a.x === xValue));
    const position = xAxis.describe(xValue);
    const describeValue = ([series, point]) => {
      // A line without a point at the cursor must not pass off its nearest value as the value there.
      const ownPosition = series.stepped ? position : xAxis.describe(point.reportedX ?? point.x);
      return [series.name, point.tooltip ?? String(format(point.y)), ownPosition !== position && `at ${ownPosition}`].filter(Boolean).join(" ");
    };
    text.textContent = `${position}: ${values.map(describeValue).join(", ") || "no data"}`;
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
    // Only a stepped line has a value between its points.
    const isContinuous = visibleLines.every((line) => line.stepped || !line.points.length);
    showValuesAt(event.currentTarget, isContinuous ? Math.min(Math.max(xValue, from), to) : nearestPoint(allPoints, xValue).x);
  };

  return h("figure", { class: "chart" },
    svg("svg", { viewBox: `0 0 ${width} ${height}`, role: inlineLegend ? "group" : "img", "aria-label": label, tabindex: allPoints.length ? 0 : null, onpointermove: allPoints.length ? onPointerMove : null, onpointerleave: hideValues, onkeydown: onKeyDown },
      svg("text", { x: left - 8, y: 10, "text-anchor": "end" }, unit),
      yTicks.map(([value, text]) => [
        svg("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }),
        svg("text", { class: "tick", x: left - 8, y: y(value) + 4, "text-anchor": "end" }, text),
      ]),
      allPoints.length > 0 && guides.map(([value, text]) => [
        svg("line", { class: "guide", x1: left, x2: right, y1: y(value), y2: y(value) }),
        svg("text", { x: left + 4, y: y(value) - 4 }, text),
      ]),
      svg("line", { class: "axis", x1: left, x2: right, y1: height - bottom, y2: height - bottom }),
      xAxis.ticks(from, to, Math.max((right - left) / 90, 3)).filter(([value]) => !xAxis.end || x(value) < right - Math.max(56, 9 * xAxis.end.length)).map(([value, text]) =>
        svg("text", { x: x(value), y: height - 6, "text-anchor": "middle" }, text)),
      svg("text", { x: right, y: height - 6, "text-anchor": "end" }, xAxis.end),
      !allPoints.length && svg("text", { class: "none", x: (left + right) / 2, y: height / 2, "text-anchor": "middle" }, empty),
      visibleLines.map((line, n) => {
        const { points, raw, kind = n, stepped, until = to } = line;
        const edge = (sign) => lineVertices(points, (point) => bound(point, sign), x, y, stepped, until);
        const marks = points.filter((point) => point.mark !== false);
        return points.length > 0 && svg("g", { class: `${lineClass(kind)}${line.dashed ? " dashed" : ""}` },
          raw.length > 0 && svg("path", { class: "series raw", d: toPathData(lineVertices(raw, (point) => point.y, x, y)) }),
          points.some((point) => bound(point, 1) > bound(point, -1)) && (points.length > 1 || stepped
            ? svg("path", { class: "band", d: `${toPathData([...edge(1), ...edge(-1).reverse()])}Z` })
            : svg("line", { class: "interval", x1: x(points[0].x), x2: x(points[0].x), y1: y(bound(points[0], -1)), y2: y(bound(points[0], 1)) })),
          [-1, 1].map((sign) => points.filter((point) => !Number.isFinite(bound(point, sign))).map((point) =>
            svg("path", { class: "open-end", d: `M${x(point.x) - 4} ${y(bound(point, sign)) + 5 * sign}l4 ${-5 * sign}l4 ${5 * sign}` }))),
          !line.pointsOnly && svg("path", { class: "series", d: toPathData(lineVertices(points, (point) => point.y, x, y, stepped, until)) }),
          marks.length < (right - left) / 8 && marks.map((point) => shape(kind, x(point.x), y(point.y), 3, { class: point.hollow ? "mark hollow" : "mark" })),
          points.filter((point) => labelledPoints.has(point)).map((point) => svg("text", { class: "point-label", x: x(point.x) - 4, y: y(point.y) - 7, "text-anchor": x(point.x) > left + 24 ? "end" : null }, point.label)),
          points.filter((point) => point.ringed).map((point) => svg("circle", { class: "ring", cx: x(point.x), cy: y(point.y), r: 7 })));
      }),
      legendLines.map((line, n) => svg("a", { href: line.href, class: `c${(line.kind ?? n) % SHAPES.length}` },
        shape(line.kind ?? n, right + 14, legendTops[n] - 4, 4, { class: "mark" }),
        svg("text", { class: "name", x: right + 24, y: legendTops[n] }, [line.name, line.now].filter(Boolean).join("  ")),
        svg("text", { x: right + 24, y: legendTops[n] + 14 }, line.note))),
      cursor),
    readout);
}

export const legendList = (lines) => h("ul", { class: "key-list" }, lines.filter((line) => !line.pointsOnly).map(({ kind, dashed, href, name, now, note }) => h("li", null,
  legendMarker(kind, dashed), h(href ? "a" : "span", { href }, h("strong", null, name)), ` ${now ?? ""} `, h("span", { class: "dim" }, note))));

/** Draw a chart with a legend, which is at the ends of the lines, or below the chart on narrow screens. */
export function chartWithLegend(lines, options) {
  const inlineLegend = options.width >= 500;
  return [chart(lines, { ...options, inlineLegend }), !inlineLegend && legendList(lines)];
}

/**
 * Convert a metric's history to chart points. `from` and `step` are in seconds, and a null value is a missing sample.
 */
export const historyPoints = (values, from, step) =>
  values.map((value, index) => ({ x: (from + index * step) * 1000, y: value, mark: false, gap: values[index - 1] === null })).filter((point) => point.y !== null);
