// Draws what lies under the pieces of a board: its surface and its coordinates.

import { svg } from "./dom.js";
import { CELL_SIZE } from "./board_geometry.js";
import { colorClass } from "./board_pieces.js";

/** The width of the border around the cells. */
const RIM = 6;
/** The distance of a rhombus's outer edge from the centers of the outermost cells, in cells. */
const GOAL_DISTANCE = 0.85;

function drawBase({ isRectangle, height, width, cells, tracePath }) {
  if (!isRectangle) return svg("path", { class: "base outlined", d: tracePath(cells) });
  const margin = CELL_SIZE / 2 + RIM;
  return svg("rect", { class: "base", x: -margin, y: -margin, width: CELL_SIZE * (width - 1) + 2 * margin, height: CELL_SIZE * (height - 1) + 2 * margin, rx: 7 });
}

const drawCells = ({ cells, tracePath }) => svg("path", { class: "cells", d: tracePath(cells) });

/** Connect each intersection with its neighbors to the right and below. */
function drawLines({ cells, locate }, { stars = [] }) {
  const keys = new Set(cells.map(({ key }) => key));
  const segments = cells.flatMap(({ row, column, center }) => [[row, column + 1], [row + 1, column]]
    .filter((neighbor) => keys.has(neighbor.join(" "))).map((neighbor) => `M${center.join(" ")}L${locate(...neighbor).join(" ")}`));
  return [svg("path", { class: "rules", d: segments.join("") }), stars.map((star) => locate(...star)).map(([cx, cy]) => svg("circle", { class: "star", cx, cy, r: 3.6 }))];
}

const drawHoles = ({ cells }) => svg("path", { class: "holes", d: cells.map(({ center }) => `M${center.join(" ")}m-16 0a16 16 0 1 0 32 0a16 16 0 1 0-32 0z`).join("") });

const drawSquares = ({ cells, tracePath }) => ["light", "dark"].map((shade, parity) =>
  svg("path", { class: `${shade}-squares`, d: tracePath(cells.filter(({ row, column }) => (row + column) % 2 === parity)) }));

/** Return the corners of a rhombus clockwise from the top left, `distance` cells outside the centers of its corner cells. */
function findCorners({ height, width, locate }, distance) {
  const [first, lastRow, lastColumn] = [-distance, height - 1 + distance, width - 1 + distance];
  return [[first, first], [first, lastColumn], [lastRow, lastColumn], [lastRow, first]].map((corner) => locate(...corner));
}

function drawGoals(layout, appearance) {
  const [inner, outer] = [findCorners(layout, 0), findCorners(layout, GOAL_DISTANCE)];
  return ["top", "right", "bottom", "left"].map((edge, index) => {
    const player = (appearance.goals ?? []).findIndex((goal) => goal.includes(edge)) + 1;
    const next = (index + 1) % 4;
    return player > 0 && svg("polygon", { class: `goal ${colorClass(appearance, player)}`, "data-edge": edge, points: [outer[index], outer[next], inner[next], inner[index]].join(" ") });
  });
}

const SURFACES = {
  plain: [drawCells],
  lines: [drawBase, drawLines],
  felt: [drawBase, drawCells],
  frame: [drawBase, drawHoles],
  checkered: [drawBase, drawSquares],
  rhombus: [drawGoals, drawCells],
};

export const surfaceOf = ({ surface }) => (Object.hasOwn(SURFACES, surface) ? surface : "plain");
export const drawSurface = (layout, appearance) => SURFACES[surfaceOf(appearance)].map((draw) => draw(layout, appearance));

/** Return the points that the surface covers, to measure it. */
export function findSurfaceExtent(layout) {
  if (layout.kind === "rhombus") return findCorners(layout, GOAL_DISTANCE);
  const margin = CELL_SIZE / 2 + RIM + (layout.kind === "hex" ? 3 : 0);
  return layout.cells.flatMap(({ center: [x, y] }) => [[x - margin, y - margin], [x + margin, y + margin]]);
}

/**
 * Place the names of the columns and rows, as {axis, text, x, y}. A game without coordinates gets numbers.
 *
 * The columns of a rhombus are named above their first cells, and those of other boards at the bottom.
 */
export function placeCoordinates(layout, appearance, fontSize) {
  const gap = CELL_SIZE / 2 + RIM + 0.9 * fontSize;
  const hasRows = appearance.rows || (layout.kind !== "hex" && appearance.surface !== "frame");
  const columns = [...Map.groupBy(layout.cells, ({ column }) => column)].map(([column, cells]) => {
    const [x, top] = cells[0].center;
    const y = layout.kind === "rhombus" ? top - gap - 3 : Math.max(...cells.map(({ center }) => center[1])) + gap;
    return { axis: "column", text: appearance.columns?.[column] ?? column + 1, x, y };
  });
  const rows = [...Map.groupBy(hasRows ? layout.cells : [], ({ row }) => row)].map(([row, cells]) => {
    const [left, y] = cells.map(({ center }) => center).sort((a, b) => a[0] - b[0])[0];
    return { axis: "row", text: appearance.rows?.[row] ?? row + 1, x: left - gap - (layout.kind === "rhombus" ? 12 : 0), y };
  });
  return [...columns, ...rows];
}
