// The replay of one recorded game: its board, its controls and its move list. A replay opens at the final position.

import { h, svg } from "./dom.js";
import { nameSide } from "./board_pieces.js";
import { board } from "./boards.js";
import { announceMove, appearanceOf, countMoves, describeLength, describeOutcome, findWinners } from "./game_facts.js";
import { isKeyForBoard, moveList, playerList, scoreChart } from "./game_panel.js";
import { join, number, pluralize } from "./text.js";

const MOVE_INTERVAL_MS = 700;
const REDUCED_MOTION_INTERVAL_MS = 1_500;
const ICONS = { first: "M3 3h2v10H3zM13 3v10L6 8z", previous: "M11 3v10L4 8z", next: "M5 3v10l7-5z", last: "M11 3h2v10h-2zM3 3v10l7-5z", play: "M4 2v12l10-6z", pause: "M4 3h3v10H4zM9 3h3v10H9z" };

/** The game that is displayed, the index of the current position, and the timer of autoplay. */
let replay = { game: null, index: 0, timer: 0 };
let showsPolicy = false;

const redraw = () => dispatchEvent(new Event("draw"));
const lastIndex = () => replay.game.positions.length - 1;

function stopAutoplay() {
  clearTimeout(replay.timer);
  replay.timer = 0;
}

function goToPosition(index) {
  stopAutoplay();
  replay.index = Math.min(Math.max(index, 0), lastIndex());
  redraw();
}

function playNextMove() {
  stopAutoplay();
  if (!document.getElementById("replay")) return;
  if (!document.hidden) replay.index += 1;
  const intervalMs = matchMedia("(prefers-reduced-motion: reduce)").matches ? REDUCED_MOTION_INTERVAL_MS : MOVE_INTERVAL_MS;
  if (replay.index < lastIndex() && !document.hidden) replay.timer = setTimeout(playNextMove, intervalMs);
  redraw();
}

function toggleAutoplay() {
  if (replay.timer || !lastIndex()) return goToPosition(replay.index);
  if (replay.index === lastIndex()) replay.index = 0;
  return playNextMove();
}

const KEYS = {
  ArrowLeft: () => goToPosition(replay.index - 1), ArrowRight: () => goToPosition(replay.index + 1),
  Home: () => goToPosition(0), End: () => goToPosition(Infinity), " ": toggleAutoplay,
};

addEventListener("keydown", (event) => {
  if (!Object.hasOwn(KEYS, event.key) || !isKeyForBoard(event, "replay")) return;
  if (event.key === " " && event.target.closest("button:not(.move), summary")) return;
  event.preventDefault();
  KEYS[event.key]();
});

function controls({ positions }) {
  const icon = (name) => svg("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));
  const stepButton = (name, label, index) => h("button", { name, "aria-label": label, title: label, onclick: () => goToPosition(index) }, icon(name));
  const moveNumber = (positions[0].ply ?? 0) + replay.index;
  const progress = `${number(moveNumber)} of ${number(countMoves(positions))}`;
  return h("div", { key: "controls", class: "replay-controls" },
    stepButton("first", "First position", 0), stepButton("previous", "Previous move", replay.index - 1),
    h("button", { name: "autoplay", class: "primary", onclick: toggleAutoplay }, icon(replay.timer ? "pause" : "play"), replay.timer ? "Pause" : replay.index === lastIndex() ? "Replay" : "Play"),
    stepButton("next", "Next move", replay.index + 1), stepButton("last", "Final position", Infinity),
    h("input", { type: "range", min: 0, max: lastIndex(), value: replay.index, controlled: true, "aria-label": "Move", "aria-valuetext": progress, oninput: ({ target }) => goToPosition(Number(target.value)) }),
    h("span", { class: "progress dim" }, progress));
}

function describePosition(game) {
  const appearance = appearanceOf(game.positions);
  const previous = game.positions[replay.index - 1];
  const move = previous && announceMove(appearance, previous);
  const isFinal = replay.index === lastIndex();
  return join([move, isFinal && describeOutcome(game), isFinal && game.positions.at(-1).text]) || (game.positions[0].ply ? "The position after the opening" : "The initial position");
}

/** Render the replay of a game. `names` says who played each side. */
export function replaySection(game, names) {
  const { positions } = game;
  if (replay.game?.file !== game.file || replay.game.number !== game.number) {
    stopAutoplay();
    replay = { game, index: positions.length - 1, timer: 0 };
  }
  replay.game = game;
  const index = Math.min(replay.index, lastIndex());
  const appearance = appearanceOf(positions);
  const openingMoves = positions[0].ply ?? 0;
  const firstPlayer = openingMoves ? 1 : positions[0].player || 1;
  const togglePolicy = () => {
    showsPolicy = !showsPolicy;
    redraw();
  };
  return h("div", { key: "replay", id: "replay", class: "game" },
    h("section", { class: "card table", "aria-label": "Board" },
      h("p", { class: "turn", role: "status", "aria-live": replay.timer ? "off" : null }, describePosition(game)),
      h("div", { key: `${game.file} ${game.number}`, class: "board-area" },
        board(positions[index], { appearance, label: `The board after ${pluralize(openingMoves + index, "move")}`, lastMove: positions[index - 1]?.move, showsPolicy })),
      controls(game)),
    h("section", { class: "card side", "aria-label": "Players and moves" },
      playerList(positions, index, names, findWinners(game)),
      openingMoves > 0 && h("p", { id: "opening", class: "dim" }, `The opening of ${describeLength(positions, openingMoves)} is not recorded.`),
      moveList(positions, index, goToPosition),
      scoreChart(positions, index, firstPlayer, `Expected score of ${nameSide(appearance, firstPlayer)}`),
      positions.some(({ policy }) => policy) && h("p", { key: "policy" }, h("button", { name: "policy", "aria-pressed": String(showsPolicy), onclick: togglePolicy }, "Show move probabilities")),
      h("p", { key: "keys", class: "dim keys" }, h("kbd", null, "←"), " ", h("kbd", null, "→"), " step, ", h("kbd", null, "Home"), " ", h("kbd", null, "End"), " jump, ", h("kbd", null, "Space"), " plays")));
}
