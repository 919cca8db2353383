// Turns the cells that the user selects into a legal move. `turn` is a position with its legal moves, and `picked` lists
// the keys of the cells selected so far.

import { cellKey, nameCell, parseCellKey } from "./board_geometry.js";

/** Return the legal moves that start with the picked cells, as [name, cells]. */
export const findCandidates = (turn, picked) => Object.entries(turn.moves).filter(([, cells]) => picked.every((key, index) => cells[index] && cellKey(cells[index]) === key));

/** Return the moves that no further cell can select, such as a pass or the promotions of a pawn. */
export const findButtonMoves = (turn, picked) => findCandidates(turn, picked).filter(([, cells]) => turn.grid === "text" || cells.length === picked.length).map(([move]) => move);

/** Keep the moves that match what the user has typed so far. Each typed word must start a word of the move's name. */
export function filterMoves(moves, typed) {
  const words = typed.toLowerCase().replaceAll("-", "/").split(/[\s,]+/);
  return moves.filter((move) => words.every((word) => ` ${move.toLowerCase()}`.includes(` ${word}`)));
}

/**
 * Map the cells that can be selected to {label, startsOver}. While a piece is picked, the user can also pick another
 * piece instead, or put the piece back.
 */
export function findSelectableCells(turn, picked, appearance) {
  const selectable = new Map();
  if (turn.grid === "text") return selectable;
  for (const [, [first, second]] of picked.length ? Object.entries(turn.moves) : []) {
    if (second || (first && cellKey(first) === picked[0])) selectable.set(cellKey(first), { label: nameCell(appearance, first), startsOver: true });
  }
  const candidates = findCandidates(turn, picked).filter(([, cells]) => cells.length > picked.length);
  for (const [key, [[move, cells], ...others]] of Map.groupBy(candidates, ([, moveCells]) => cellKey(moveCells[picked.length]))) {
    const isComplete = !others.length && cells.length === picked.length + 1;
    selectable.set(key, { label: isComplete ? move : nameCell(appearance, cells[picked.length]), startsOver: false });
  }
  return selectable;
}

export function findNearestCell(keys, currentKey) {
  const [row, column] = parseCellKey(currentKey);
  const measureDistance = (key) => Math.hypot(parseCellKey(key)[0] - row, parseCellKey(key)[1] - column);
  return keys.toSorted((a, b) => measureDistance(a) - measureDistance(b))[0];
}

/**
 * Return the key of the next cell in a direction. Up and down visit every row, and left and right stay in the row if
 * they can, so every cell is reachable.
 */
export function findNextCell(keys, currentKey, down, right) {
  const [row, column] = parseCellKey(currentKey);
  const cells = keys.map(parseCellKey);
  const hasOneCellPerColumn = new Set(cells.map((cell) => cell[1])).size === cells.length;
  const cellsAhead = cells.map(([otherRow, otherColumn]) => ({
    key: cellKey([otherRow, otherColumn]),
    ahead: (otherRow - row) * down + (otherColumn - column) * right,
    aside: Math.abs((otherRow - row) * right + (otherColumn - column) * down),
  })).filter(({ ahead }) => ahead > 0).sort((a, b) => a.ahead - b.ahead || a.aside - b.aside);
  const inSameRow = right && !hasOneCellPerColumn ? cellsAhead.find(({ aside }) => !aside) : null;
  return (inSameRow ?? cellsAhead[0])?.key ?? currentKey;
}
