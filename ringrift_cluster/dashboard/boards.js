// Renders a position that a game engine printed as SVG: the surface, the pieces, the last move and the move probabilities.

import { h, svg } from "./dom.js";
import { CELL_SIZE, cellKey, layOutBoard, nameCell } from "./board_geometry.js";
import { colorClass, drawPiece } from "./board_pieces.js";
import { drawSurface, findSurfaceExtent, placeCoordinates, surfaceOf } from "./board_surfaces.js";

const MIN_PROBABILITY = 0.02;
/** A small board is not enlarged beyond this many pixels per unit. */
const MAX_SCALE = 2.4;

const indexByCell = (entries) => new Map((entries ?? []).map((entry) => [cellKey(entry), entry[2] ?? true]));
const translate = ({ center }) => `translate(${center.join(" ")})`;

/** Draw the content of a cell. A digit is a piece, a lowercase letter a marker, and an uppercase letter territory. */
function drawContent(appearance, symbol, label) {
  if (/[1-9]/.test(symbol)) return drawPiece(appearance, Number(symbol), label);
  const player = "abcdefghi".indexOf(symbol.toLowerCase()) + 1;
  const text = player || symbol === "." ? label : `${symbol}${label}`;
  return [
    player > 0 && svg("g", { class: `marker ${colorClass(appearance, player)}` }, /[A-I]/.test(symbol) && svg("circle", { class: "owned", r: 18 }), svg("circle", { r: 6 })),
    text && svg("text", { class: "on-cell" }, text),
  ];
}

function drawProbability(probability, isOccupied) {
  const offset = isOccupied ? 10 : 0;
  return svg("g", { class: "policy", transform: `translate(${offset} ${-offset}) scale(${isOccupied ? 0.65 : (0.7 + 0.3 * Math.sqrt(probability)).toFixed(2)})` },
    svg("circle", { r: 16 }), svg("text", null, `${Math.round(100 * probability)}%`));
}

/** Draw the areas that the user can select. In a frame, a disc is dropped by selecting any hole of its column. */
function drawTargets(layout, appearance, { cells, picked, cursor, choose, player }) {
  const targets = layout.cells.filter(({ key }) => cells.has(key));
  const isDropped = appearance.surface === "frame" && new Set(targets.map(({ column }) => column)).size === targets.length;
  return targets.map((cell) => {
    const isEmpty = cell.symbol === ".";
    const isDestination = picked.length > 0 && !cells.get(cell.key).startsOver;
    const area = isDropped ? layout.cells.filter(({ column }) => column === cell.column) : [cell];
    // A dot on every empty cell would hide the board, so only a few legal moves get one.
    const hasDot = isDestination || (isEmpty && (appearance.surface === "felt" || (surfaceOf(appearance) === "plain" && !appearance.pieces)));
    return svg("g", { key: `target ${cell.key}`, class: cell.key === cursor ? "target selected" : "target" },
      svg("g", { transform: translate(cell) },
        hasDot && svg("circle", { class: isEmpty ? "dot" : "dot capture", r: isEmpty ? 5 : 18 }),
        isEmpty && !picked.length && svg("g", { class: "ghost" }, drawPiece(appearance, player))),
      svg("path", { class: "hit", d: layout.tracePath(area), role: "button", "aria-label": cells.get(cell.key).label, "data-cell": cell.key, onclick: () => choose(cell.key) }));
  });
}

/** Return the SVG attributes of a drawing that contains the given points. */
function fitPoints(points) {
  const [[left, right], [top, bottom]] = [0, 1].map((axis) => points.reduce(([low, high], point) => [Math.min(low, point[axis]), Math.max(high, point[axis])], [Infinity, -Infinity]));
  const [width, height] = [right - left + 4, bottom - top + 4];
  return { viewBox: [left - 2, top - 2, width, height].map((value) => value.toFixed(1)).join(" "), width: Math.round(width * MAX_SCALE) };
}

/** Choose the size of the coordinates in the board's units, so that they are about 13 pixels high on any board. */
function chooseFontSize({ kind, width, height }) {
  const [across, down] = [width + (kind === "rhombus" ? height / 2 : 0), height].map((cells) => CELL_SIZE * (cells + 1));
  const scale = Math.min(Math.min(innerWidth - 50, 780) / across, 560 / down, MAX_SCALE);
  return Math.min(13 / scale, 22);
}

/** Draw the rows of a text board as a picture that scales with its container. */
function drawTextThumbnail(lines, label) {
  const width = Math.max(...lines.map((line) => line.length), 1);
  return svg("svg", { class: "board text", viewBox: `-6 -6 ${6.1 * width + 12} ${12 * lines.length + 12}`, role: "img", "aria-label": label },
    lines.map((line, row) => svg("text", { y: 12 * row + 9 }, line)));
}

/**
 * Draw a position.
 *
 * `appearance` is that of the game's first position, and `lastMove` lists the cells of the move that led here. A
 * thumbnail has no coordinates. `pending` is a move that the engine has not confirmed yet, as {player, cells}.
 *
 * `pick` makes the board interactive. It holds the user's `player`, the selectable `cells`, the `picked` cells, the cell
 * under the keyboard `cursor`, and the `choose` callback.
 */
export function board(position, { appearance = {}, label, lastMove = [], showsPolicy = false, isThumbnail = false, isRotated = false, pending = null, pick = null }) {
  if (position.grid === "text") {
    return isThumbnail ? drawTextThumbnail(position.board, label) : h("pre", { class: "lines", role: "img", tabindex: 0, "aria-label": label }, position.board.join("\n"));
  }
  const layout = layOutBoard(position, appearance, isRotated);
  if (!layout.cells.length) return h("p", { class: "dim" }, "The board has no cells.");
  const [labels, policy, winningCells] = [position.labels, showsPolicy ? position.policy : [], position.highlight].map(indexByCell);
  const findCells = (keys) => keys.map((key) => layout.cells.find((cell) => cell.key === key)).filter(Boolean);
  const movedCells = findCells(lastMove.map(cellKey));
  const pendingCells = findCells((pending?.cells ?? []).map(cellKey));
  // Stones get a dot. A dot would cover other pieces, so their cells are tinted instead.
  const hasDot = movedCells.length === 1 && (appearance.pieces ?? "stones") === "stones" && /[1-9]/.test(movedCells[0].symbol) && !labels.has(movedCells[0].key);
  const fontSize = chooseFontSize(layout);
  const coordinates = isThumbnail ? [] : placeCoordinates(layout, appearance, fontSize);
  const extent = [...findSurfaceExtent(layout), ...coordinates.flatMap(({ x, y }) => [[x - fontSize, y - fontSize / 2], [x + fontSize, y + fontSize / 2]])];

  function drawCell(cell) {
    const { key, symbol, row, column } = cell;
    const cellLabel = labels.get(key) ?? "";
    // The coordinates already name the empty cells.
    const shownLabel = symbol === "." && cellLabel === nameCell(appearance, [row, column]) ? "" : cellLabel;
    const probability = policy.get(key) ?? 0;
    if (symbol === "." && !shownLabel && probability < MIN_PROBABILITY && !winningCells.has(key)) return null;
    const isLast = cell === movedCells.at(-1);
    const color = /[1-9]/.test(symbol) ? colorClass(appearance, Number(symbol)) : "";
    return svg("g", { key: `${key} ${symbol}`, class: `${color} ${isLast ? "arrived" : ""}`.trim() || null, transform: translate(cell), "data-cell": key },
      // A ring around an X would look like an O.
      winningCells.has(key) && appearance.pieces === "marks" && svg("rect", { class: "highlight", x: -20, y: -20, width: 40, height: 40 }),
      drawContent(appearance, symbol, symbol === "." && probability >= MIN_PROBABILITY ? "" : shownLabel),
      winningCells.has(key) && appearance.pieces !== "marks" && svg("circle", { class: "highlight", r: 11 }),
      isLast && hasDot && svg("circle", { class: "last", r: 4.5 }),
      probability >= MIN_PROBABILITY && drawProbability(probability, symbol !== "."));
  }

  return svg("svg", { class: `board ${surfaceOf(appearance)}`, ...fitPoints(extent), role: pick ? "group" : "img", "aria-label": label },
    svg("g", null, drawSurface(layout, appearance)),
    svg("g", { class: "coordinates", "font-size": fontSize.toFixed(1) }, coordinates.map(({ axis, text, x, y }) => svg("text", { class: axis, x, y }, text))),
    svg("g", null,
      !hasDot && movedCells.map((cell) => svg("path", { class: "last tint", d: layout.tracePath([cell]), "data-cell": cell.key })),
      svg("path", { class: "picked", d: layout.tracePath(pick ? findCells(pick.picked) : pendingCells.slice(0, -1)) })),
    svg("g", { class: "pieces" }, layout.cells.map(drawCell)),
    svg("g", null,
      pendingCells.length > 0 && svg("g", { class: "pending", transform: translate(pendingCells.at(-1)) }, drawPiece(appearance, pending.player, pendingCells.length > 1 ? labels.get(pendingCells[0].key) : "")),
      pick && drawTargets(layout, appearance, pick)));
}
