// Draws the pieces of games: stones, X and O, checkers and chess pieces. A piece fits a cell of 40 by 40 units around 0.

import { svg } from "./dom.js";
import { SHAPES } from "./chart.js";

const circlePath = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0Z`;
const PLINTH = "M-11 16H11V12.5a2 2 0 0 0-2-2H-9a2 2 0 0 0-2 2Z";
const QUEEN_JEWELS = [[-13, -8], [-7, -12], [0, -14], [7, -12], [13, -8]].map(([x, y]) => circlePath(x, y, 2)).join("");
const CROWN = "M-7 5L-9-4L-4 0L0-7L4 0L9-4L7 5Z";

/** The silhouette above the plinth, and the inner lines, of each chess piece. */
const CHESS_PIECES = {
  P: ["M-7 10.5C-6 6-3 4-2.5 0H-5.5V-2.5H-3A5.2 5.2 0 1 1 3-2.5H5.5V0H2.5C3 4 6 6 7 10.5Z", ""],
  R: ["M-8 10.5L-6-4L-9.5-7V-14H-5.5V-11H-2V-14H2V-11H5.5V-14H9.5V-7L6-4L8 10.5Z", "M-5-4H5"],
  N: ["M-7.5 10.5C-7.5 5-2 3-.5-2.5C-3-1-5-.5-7 .5L-9.5 2.5L-13.5-.5C-11-4-9-9-5.5-11.5L-5-16L-1.5-12.5C8-12 11.5-2 9 10.5Z", `${circlePath(-5.5, -6.5, 0.4)}M2-9C6-6 7 0 6.3 6`],
  B: ["M-7 10.5L-4 5C-10 1-8-6-1.5-12A2.5 2.5 0 1 1 1.5-12C8-6 10 1 4 5L7 10.5Z", "M-3 5H3M3-6.5L-.5-2"],
  Q: [`M-8 10.5L-12.5-6L-6.5 1L-6.7-10L-2.3 0L0-12L2.3 0L6.7-10L6.5 1L12.5-6L8 10.5Z${QUEEN_JEWELS}`, "M-7.5 6H7.5"],
  K: ["M-7.5 10.5L-9 5C-16-2-9-10-1.7-5V-10.5H-4.7V-13.7H-1.7V-17H1.7V-13.7H4.7V-10.5H1.7V-5C9-10 16-2 9 5L7.5 10.5Z", "M-7.5 5.5H7.5M0-2.5V5.5"],
};

/** Return the CSS class that sets the colors of a player, who is numbered from 1. */
export const colorClass = (appearance, player) => appearance.colors?.[player - 1] ?? `c${(player - 1) % SHAPES.length}`;

const isMark = (appearance, player) => appearance.pieces === "marks" && player <= 2;

/** Name the side of a player, such as "Black", "X" or "Player 3". */
export function nameSide(appearance, player) {
  if (isMark(appearance, player)) return "XO"[player - 1];
  const color = appearance.colors?.[player - 1];
  return color ? color[0].toUpperCase() + color.slice(1) : `Player ${player}`;
}

function drawShapes(appearance, player, label) {
  const { pieces, surface } = appearance;
  if (pieces === "chess" && Object.hasOwn(CHESS_PIECES, label)) {
    const [silhouette, lines] = CHESS_PIECES[label];
    return [svg("path", { class: "body", d: silhouette + PLINTH }), svg("path", { class: "detail", d: `${lines}M-7 10.5H7` })];
  }
  const text = label && svg("text", { class: "on-piece" }, label);
  if (isMark(appearance, player)) return [svg("path", { class: "pen", d: player === 1 ? "M-10-10L10 10M10-10L-10 10" : circlePath(0, 0, 11) }), text];
  const radius = surface === "lines" ? 19 : 16;
  const stone = svg("circle", { class: "body", r: radius });
  if (pieces === "checkers") return [stone, svg("circle", { class: "detail groove", r: 12 }), label === "K" ? svg("path", { class: "crown", d: CROWN }) : text];
  // Colors alone do not distinguish more than two players for everyone.
  const emblem = player > 2 && svg("path", { class: "emblem", d: SHAPES[(player - 2) % SHAPES.length](3.5) });
  return [stone, svg("circle", { class: "gloss", r: radius * 0.62, cx: -radius * 0.2, cy: -radius * 0.2 }), text || emblem];
}

export const drawPiece = (appearance, player, label = "") =>
  svg("g", { class: `piece ${colorClass(appearance, player)}`, "data-player": player }, drawShapes(appearance, player, label));

/** Draw a player's piece for use within text. */
export const pieceIcon = (appearance, player, label = "") =>
  svg("svg", { class: "piece-icon", viewBox: "-20 -20 40 40", "aria-hidden": "true" }, drawPiece(appearance, player, label));
