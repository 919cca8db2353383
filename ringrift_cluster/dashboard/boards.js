// Renders the board of any game as SVG, from the positions that a game engine prints: cells, pieces, markers, the move
// played and the move probabilities.

import { h, svg } from "./dom.js";
import { SHAPES } from "./chart.js";

const CELL_SIZE = 40;
const MIN_PROBABILITY = 0.01;

/**
 * For each grid type, the function that returns the center of a cell, and the cell's outline relative to its center.
 */
const GRIDS = {
  square: { cellCenter: (row, column) => [CELL_SIZE * column, CELL_SIZE * row], outline: `M-19 -19H19V19H-19Z` },
  // Each column is half a cell lower than the column to its left.
  hex: { cellCenter: (row, column) => [CELL_SIZE * column * 0.866, CELL_SIZE * (row + column / 2)], outline: "M-22 0L-11 -19H11L22 0L11 19H-11Z" },
};

/** Draw a piece. Players are numbered from 1, and their pieces differ in both shape and color. */
const piece = (player, r, properties) => svg("path", { d: SHAPES[(player - 1) % SHAPES.length](r), ...properties });

export const pieceIcon = (player) => svg("svg", { class: `key c${player - 1}`, viewBox: "-7 -7 14 14", "aria-hidden": "true" }, piece(player, 5, { class: "mark" }));

/**
 * Draw the content of a cell. A digit is a piece, a lowercase letter a marker, and an uppercase letter a player's
 * territory.
 */
function cellContent(symbol, label) {
  const player = "123456789".indexOf(symbol) + 1 || "abcdefghi".indexOf(symbol) + 1 || "ABCDEFGHI".indexOf(symbol) + 1;
  const text = label && svg("text", { class: player ? "on-piece" : "on-cell", y: 5, "text-anchor": "middle" }, label);
  if (!player) return [symbol !== "." && svg("text", { class: "on-cell", y: 5, "text-anchor": "middle" }, symbol), text];
  const colorClass = `c${(player - 1) % SHAPES.length}`;
  if (/[1-9]/.test(symbol)) return svg("g", { class: colorClass }, piece(player, 13, { class: "mark" }), text);
  return svg("g", { class: colorClass }, /[A-I]/.test(symbol) && svg("path", { class: "owned", d: "M-17 -17H17V17H-17Z" }), piece(player, 5, { class: "mark hollow" }), text);
}

/** Return the center coordinates of the given cells, keyed by "row column". */
export function cellCenters(position, names) {
  const { cellCenter } = GRIDS[position.grid ?? "square"];
  return new Map(names.map((name) => [name, cellCenter(...name.split(" ").map(Number))]));
}

/** Number the columns below the board and, on a square grid, the rows to its left. Both count from 1 at the top left. */
function coordinates(cells, grid = "square") {
  const label = ({ center: [x, y] }, dx, dy, index) => svg("text", { class: "coordinate", x: x + dx, y: y + dy, "text-anchor": "middle" }, index + 1);
  return [
    [...Map.groupBy(cells, (cell) => cell.column)].map(([column, columnCells]) => label(columnCells.at(-1), 0, 34, column)),
    grid === "square" && [...Map.groupBy(cells, (cell) => cell.row)].map(([row, rowCells]) => label(rowCells[0], -30, 4, row)),
  ];
}

/**
 * Draw a position. The last cell of the previous move has a solid outline, and the cells of this position's move have a
 * dashed one.
 *
 * `pick` makes the board interactive. It holds the selectable `cells`, the cell under the keyboard `cursor`, and the
 * `choose` callback.
 */
export function board(position, previous, label, pick) {
  if (position.grid === "text") return h("pre", { class: "lines", role: "img", "aria-label": label }, position.board.join("\n"));
  const { cellCenter, outline } = GRIDS[position.grid ?? "square"];
  const indexByCell = (cells) => new Map((cells ?? []).map(([row, column, value]) => [`${row} ${column}`, value ?? true]));
  const [labels, policy, move, lastMove] = [indexByCell(position.labels), indexByCell(position.policy), indexByCell(position.move), indexByCell(previous?.move?.slice(-1))];
  const cells = position.board.flatMap((line, row) => [...line].map((symbol, column) => ({ symbol, row, column, name: `${row} ${column}`, center: cellCenter(row, column) }))).filter(({ symbol }) => symbol !== " ");
  const [xs, ys] = [0, 1].map((axis) => cells.map(({ center }) => center[axis]));
  const [left, top] = [Math.min(...xs) - 44, Math.min(...ys) - 24];
  const winningCells = indexByCell(position.highlight);
  return svg("svg", { class: "board", viewBox: `${left} ${top} ${Math.max(...xs) + 24 - left} ${Math.max(...ys) + 44 - top}`, role: pick ? "group" : "img", "aria-label": label },
    coordinates(cells, position.grid),
    cells.map(({ symbol, name, center }) => {
      const probability = policy.get(name) ?? 0;
      return svg("g", { transform: `translate(${center.map((value) => value.toFixed(1)).join(" ")})` },
        svg("path", { class: "cell", d: outline }),
        probability >= MIN_PROBABILITY && svg("path", { class: "policy", d: outline, "fill-opacity": (0.1 + 0.5 * probability).toFixed(2) }),
        cellContent(symbol, probability >= MIN_PROBABILITY && symbol === "." ? "" : labels.get(name)),
        probability >= MIN_PROBABILITY && symbol === "." && svg("text", { class: "on-cell", y: 4, "text-anchor": "middle" }, `${Math.round(100 * probability)}%`),
        winningCells.has(name) && svg("circle", { class: "highlight", r: 17 }),
        lastMove.has(name) && svg("path", { class: "last", d: outline }),
        move.has(name) && svg("path", { class: "move", d: outline }),
        pick?.cells.has(name) && svg("path", { class: name === pick.cursor ? "hit cursor" : "hit", d: outline, role: "button", "aria-label": pick.cells.get(name), onclick: () => pick.choose(name) }));
    }));
}
