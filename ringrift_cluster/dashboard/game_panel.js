// The parts that a replay and a live game share: the players, the move list and the chart of the expected score.

import { h, svg } from "./dom.js";
import { badge } from "./badges.js";
import { colorClass, nameSide, pieceIcon } from "./board_pieces.js";
import { appearanceOf, describeMove, nameMove, numberMove } from "./game_facts.js";

const MAX_INLINE_NAME_LENGTH = 20;
const GOALS = { "top-bottom": "top to bottom", "left-right": "left to right" };

export const countPlayers = (positions) => Math.max(...positions.map(({ player = 0, value = [] }) => Math.max(player, value.length)), appearanceOf(positions).colors?.length ?? 0);

/** Return whether a key press is meant for the board of the view with the given ID. */
export const isKeyForBoard = (event, viewId) => Boolean(document.getElementById(viewId))
  && !(event.defaultPrevented || event.altKey || event.ctrlKey || event.metaKey || document.querySelector("dialog[open]") || event.target.closest?.("input, select, textarea, pre"));

/** List each side with its name, and with its result or its expected score in the position at `index`. */
export function playerList(positions, index, names, winners) {
  const appearance = appearanceOf(positions);
  const { value, player: mover } = positions[index];
  const isOver = winners.length > 0 && index === positions.length - 1;
  // Chess engines number Black first, but readers expect the side that starts.
  const firstPlayer = positions[0].ply ? 1 : positions[0].player || 1;
  const playerCount = countPlayers(positions);
  const players = Array.from({ length: playerCount }, (_, offset) => ((firstPlayer - 1 + offset) % playerCount) + 1);
  return h("ul", { class: "game-players", "aria-label": "Players" }, players.map((player) =>
    h("li", { class: player === mover && !isOver ? "to-move" : null, "data-player": player },
      pieceIcon(appearance, player),
      h("span", { class: "who" }, h("strong", null, nameSide(appearance, player)), " ", h("span", { class: names[player - 1]?.length > MAX_INLINE_NAME_LENGTH ? "long-name" : null }, names[player - 1]), " ", appearance.goals?.[player - 1] && h("small", null, GOALS[appearance.goals[player - 1]])),
      isOver ? winners.includes(player) && (winners.length === 1 ? badge("won", "won", "good") : badge("draw"))
        : value?.[player - 1] !== undefined && h("span", { class: "expected", title: "Expected score" }, `${Math.round(100 * value[player - 1])} %`))));
}

/** Scroll the move list, but not the page, to the current move. */
function revealCurrentMove() {
  const list = document.querySelector(".moves");
  const [box, current] = [list, list?.querySelector("[aria-current]")].map((element) => element?.getBoundingClientRect());
  if (current && (current.top < box.top || current.bottom > box.bottom)) list.scrollTop += current.top - box.top - box.height / 2;
}

let revealedMove = null;

/** List the moves, and mark the one that led to the position at `index`. With `select`, the moves are buttons. */
export function moveList(positions, index, select) {
  const appearance = appearanceOf(positions);
  if (revealedMove !== positions[index] || !document.querySelector(".moves")) requestAnimationFrame(revealCurrentMove);
  revealedMove = positions[index];
  return h("div", { key: "moves", class: "moves", tabindex: 0, role: "group", "aria-label": "Moves" },
    positions.length === 1 && h("p", { class: "dim" }, "No moves yet"),
    h("ol", { class: positions[0].grid === "text" ? "long-names" : null }, positions.slice(0, -1).map((position, moveIndex) => h("li", null,
      h(select ? "button" : "span", { class: "move", tabindex: select && -1, title: describeMove(appearance, position), "aria-current": moveIndex + 1 === index ? "step" : null, onclick: select && (() => select(moveIndex + 1)) },
        h("small", null, numberMove(positions, moveIndex)),
        position.player ? h("span", { class: `swatch ${colorClass(appearance, position.player)}` }) : null,
        h("span", { class: position.chance ? "name dim" : "name" }, nameMove(appearance, position)))))));
}

/** Chart a player's expected score over the game on a fixed scale from 0 to 100 %, with a mark at `index`. */
export function scoreChart(positions, index, player, title) {
  const x = (at) => ((300 * at) / (positions.length - 1)).toFixed(1);
  const points = positions.flatMap(({ value }, at) => (value?.[player - 1] === undefined ? [] : [[x(at), (60 - 60 * value[player - 1]).toFixed(1)]]));
  return points.length > 2 && h("figure", { key: "score", class: "score-chart" },
    h("figcaption", null, title),
    h("div", { class: "scale", "aria-hidden": "true" }, ["100 %", "50 %", "0 %"].map((text) => h("span", null, text))),
    svg("svg", { viewBox: "0 0 300 60", preserveAspectRatio: "none", role: "img", "aria-label": `${title} by move` },
      svg("path", { class: "levels", d: "M0 0H300M0 30H300M0 60H300" }),
      svg("polygon", { points: [[points[0][0], 30], ...points, [points.at(-1)[0], 30]].join(" ") }),
      svg("polyline", { class: "line", points: points.join(" ") }),
      svg("path", { class: "now", d: `M${x(index)} 0V60` })));
}
