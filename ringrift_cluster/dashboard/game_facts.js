// What the positions of a game say about it: its length, its winner and the names of its moves.

import { nameCell } from "./board_geometry.js";
import { nameSide } from "./board_pieces.js";
import { capitalize, formatList, number, pluralize } from "./text.js";

export const gameAddress = (...parts) => `#games/${parts.map(encodeURIComponent).join("/")}`;
export const appearanceOf = (positions) => positions[0].appearance ?? {};

/** Count the moves of a game, including those of an opening that its positions omit. */
export const countMoves = (positions) => (positions[0].ply ?? 0) + positions.length - 1;

/** Format the length of a game. A chance event counts, as in the statistics of self-play. In chess, a move consists of two plies, one by each player. */
export const describeLength = (positions, count = countMoves(positions)) => (appearanceOf(positions).pieces === "chess" ? pluralize(count, "ply", "plies") : pluralize(count, "move"));

/** Return whether a game is the text of a record, such as PGN, instead of a sequence of positions. */
export const isRecordText = ({ positions, result }) => !countMoves(positions) && positions[0].grid === "text" && !result;

/** Return the players with the best result, or none if the game has no result. */
export function findWinners({ positions, result }) {
  const scores = (result && positions.at(-1).value) || [];
  return scores.flatMap((score, index) => (score === Math.max(...scores) ? [index + 1] : []));
}

/** Describe the outcome, such as "Black won" or "Draw". Return "" if the game has no result. */
export function describeOutcome(game) {
  const sides = findWinners(game).map((player) => nameSide(appearanceOf(game.positions), player));
  if (sides.length < 2) return sides.length ? `${sides[0]} won` : "";
  return sides.length === game.positions.at(-1).value.length ? "Draw" : `${formatList(sides)} drew`;
}

/** Describe the outcome and the length, such as "Black won in 31 moves". */
export function describeGame(game) {
  const outcome = describeOutcome(game);
  const length = describeLength(game.positions);
  return outcome ? `${outcome} ${outcome.endsWith("won") ? "in" : "after"} ${length}` : `A game of ${length}`;
}

/** Describe the move that was played from a position, by the program's text or else by its cells. */
export function describeMove(appearance, { text, move = [] }) {
  if (!text) return move.map((cell) => nameCell(appearance, cell)).join(" to ") || "a move";
  // A bare number next to a move number would be unclear.
  return appearance.surface === "frame" && /^\d+( \(|$)/.test(text) ? `column ${text}` : text;
}

/** Say what a side has played, such as "Black played c4", "Black passed" or "Chance: dice 6-2". */
export function announceMove(appearance, position) {
  if (position.chance) return `Chance: ${describeMove(appearance, position)}`;
  const side = position.player ? nameSide(appearance, position.player) : "A player";
  const move = describeMove(appearance, position);
  return move.toLowerCase() === "pass" ? `${side} passed` : `${side} played ${move}`;
}

/** Announce consecutive moves and outcomes of chance. A side is named once for all of its moves in a row. */
export function announceMoves(appearance, positions) {
  const sentence = positions.map((position, index) => {
    const isSameSide = positions.slice(0, index).findLast(({ chance }) => !chance)?.player === position.player;
    return position.chance || isSameSide ? describeMove(appearance, position) : announceMove(appearance, position);
  }).join(", ");
  return sentence && capitalize(sentence);
}

/** Label the ply with an index in a move list. In chess, only White's plies have a number, which counts full moves. */
export function numberMove(positions, index) {
  const ply = (positions[0].ply ?? 0) + index;
  if (appearanceOf(positions).pieces !== "chess") return number(ply + 1);
  return ply % 2 ? (index ? "" : `${(ply + 1) / 2}…`) : `${ply / 2 + 1}.`;
}

/** Name a move for a list, without the remark in parentheses that can follow its name, and with short cell names. */
export function nameMove(appearance, position) {
  const description = describeMove(appearance, position);
  return position.text ? description.replace(/ \(.*\)$/s, "") : description.replace(/row (\d+), column (\d+)/g, "r$1c$2").replaceAll(" to ", "–");
}
