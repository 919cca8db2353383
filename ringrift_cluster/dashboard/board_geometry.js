// The places and names of the cells of a board. A cell is [row, column], counted from 0 at the top left.

export const CELL_SIZE = 40;
const HEX_STEP = 34.64;

/** For each arrangement, the center of a cell, and the outline of a cell as a path that starts at its center. */
const ARRANGEMENTS = {
  square: { center: (row, column) => [CELL_SIZE * column, CELL_SIZE * row], outline: "m-20-20h40v40h-40z" },
  // Each column is half a cell lower than the column to its left.
  hex: { center: (row, column) => [HEX_STEP * column, CELL_SIZE * (row + column / 2)], outline: "m-23.1 0l11.55-20h23.1l11.55 20l-11.55 20h-23.1z" },
  // Each row is half a cell to the right of the row above it. A cell has the same neighbors as with `hex`.
  rhombus: { center: (row, column) => [CELL_SIZE * (column + row / 2), HEX_STEP * row], outline: "m0-23.1l20 11.55v23.1l-20 11.55l-20-11.55v-23.1z" },
};

export const cellKey = ([row, column]) => `${row} ${column}`;
export const parseCellKey = (key) => key.split(" ").map(Number);

/** Lay out the cells of a position. A board that `isRotated` is seen from the opposite side. */
export function layOutBoard(position, appearance, isRotated = false) {
  const isRhombus = position.grid === "hex" && appearance.surface === "rhombus";
  const kind = isRhombus ? "rhombus" : position.grid ?? "square";
  const { center, outline } = ARRANGEMENTS[kind];
  const lines = position.board.map((line) => [...line]);
  const [height, width] = [lines.length, Math.max(...lines.map((line) => line.length))];
  const locate = (row, column) => (isRotated ? center(height - 1 - row, width - 1 - column) : center(row, column)).map((value) => Number(value.toFixed(1)));
  const cells = lines.flatMap((line, row) => line.map((symbol, column) => ({ symbol, row, column, key: cellKey([row, column]), center: locate(row, column) })))
    .filter(({ symbol }) => symbol !== " ");
  const tracePath = (someCells) => someCells.map((cell) => `M${cell.center.join(" ")}${outline}`).join("");
  return { kind, height, width, cells, locate, tracePath, isRectangle: kind === "square" && cells.length === height * width };
}

/** Name a cell in the game's coordinates, such as "d4". Without coordinates, rows and columns are counted from 1. */
export function nameCell({ columns, rows, surface }, [row, column]) {
  if (columns?.[column] && rows?.[row]) return `${columns[column]}${rows[row]}`;
  if (surface === "frame") return `column ${columns?.[column] ?? column + 1}`;
  return `row ${rows?.[row] ?? row + 1}, column ${columns?.[column] ?? column + 1}`;
}
