// The view in which the user plays against a model, at #play/CONFIG/MODEL. The game's state exists only in the browser.

import { h } from "./dom.js";
import { post } from "./api.js";
import { board, cellCenters, pieceIcon } from "./boards.js";
import { championHistory } from "./champions.js";
import { sparkline } from "./chart.js";
import { isGame } from "./branch_groups.js";
import { scoreBars } from "./games.js";
import { hasScope, store } from "./polling.js";
import { capitalize, join, number, pluralize } from "./text.js";

const RETRY_DELAY_MS = 1_000;
const MAX_OPPONENTS = 8;

/**
 * Create the state of a new game.
 *
 * `player` is the user's player number. `moves` holds the move names, and `turns` the position before each move and the
 * current position. `picked` lists the cells selected so far for the next move, and `cursor` is the cell that the
 * keyboard has selected.
 */
const newGame = (address, player) => ({ address, player, moves: [], turns: [], picked: [], cursor: "", pendingMoves: null, name: "", result: "", error: "" });
let game = newGame(null, 1);
let showHints = false;

const redraw = () => dispatchEvent(new Event("draw"));
const currentTurn = () => game.turns.at(-1);
const isUsersTurn = () => Boolean(currentTurn()?.moves) && !game.pendingMoves && currentTurn().player === game.player;
const playAddress = (...parts) => `#play/${parts.map(encodeURIComponent).join("/")}`;
const cellKey = ([row, column]) => `${row} ${column}`;

/** Send the moves so far and apply the model's reply. Stop retrying if the user has started another game. */
async function requestReply(moves) {
  const requestedGame = game;
  const [config, model = "champion"] = requestedGame.address.split("/");
  Object.assign(requestedGame, { pendingMoves: moves, picked: [], cursor: "", error: "" });
  redraw();
  while (game === requestedGame) {
    try {
      const response = await post("games/play", { config, model, player: requestedGame.player, moves });
      Object.assign(requestedGame, { moves: response.moves, turns: [...requestedGame.turns.slice(0, moves.length), ...response.positions], name: response.name, result: response.result, pendingMoves: null });
    } catch (error) {
      if (error.code === "saturated") {
        await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
        continue;
      }
      Object.assign(requestedGame, { pendingMoves: null, error: error.message });
    }
    break;
  }
  if (game === requestedGame) redraw();
}

function startGame(address, player) {
  game = newGame(address, player);
  requestReply([]);
}

function undo() {
  const index = game.turns.findLastIndex((turn, turnIndex) => turnIndex < game.moves.length && turn.player === game.player);
  if (index < 0 || game.pendingMoves) return;
  Object.assign(game, { moves: game.moves.slice(0, index), turns: game.turns.slice(0, index + 1), picked: [], result: "", error: "" });
  redraw();
}

/** Return the legal moves that start with the cells selected so far. */
const candidateMoves = () => (isUsersTurn() ? Object.entries(currentTurn().moves).filter(([, cells]) => game.picked.every((name, index) => cells[index] && cellKey(cells[index]) === name)) : []);

/** Return the cells that can be selected next, each with its label. */
function selectableCells() {
  const labels = new Map();
  for (const [move, cells] of currentTurn()?.grid === "text" ? [] : candidateMoves()) {
    const next = cells[game.picked.length];
    if (next) labels.set(cellKey(next), labels.has(cellKey(next)) ? `row ${next[0] + 1}, column ${next[1] + 1}` : move);
  }
  return labels;
}

/**
 * Return the cell under the keyboard cursor. If that cell is not selectable, return the middle selectable cell instead.
 */
function cursorCell() {
  const names = [...selectableCells().keys()];
  return names.includes(game.cursor) ? game.cursor : names[Math.floor(names.length / 2)];
}

/** Return the moves that cannot be chosen by selecting another cell. These moves are offered as buttons. */
const buttonMoves = () => candidateMoves().filter(([, cells]) => currentTurn().grid === "text" || cells.length === game.picked.length).map(([move]) => move);

const playMove = (move) => requestReply([...game.moves, move]);

function selectCell(name) {
  game.picked = [...game.picked, name];
  const [firstMove, ...others] = candidateMoves();
  if (!others.length && firstMove[1].length === game.picked.length) return playMove(firstMove[0]);
  return redraw();
}

/** Move the keyboard cursor to the closest selectable cell in the next row or column in the given direction. */
function moveCursor(dx, dy) {
  const cells = cellCenters(currentTurn(), [...selectableCells().keys()]);
  const [x, y] = cells.get(cursorCell()) ?? [0, 0];
  const [next] = [...cells].map(([name, [left, top]]) => ({ name, ahead: (left - x) * dx + (top - y) * dy, aside: Math.abs((left - x) * dy) + Math.abs((top - y) * dx) }))
    .filter(({ ahead }) => ahead > 1).sort((a, b) => a.ahead - b.ahead || a.aside - b.aside);
  game.cursor = next?.name ?? game.cursor;
  redraw();
}

const KEYS = {
  ArrowLeft: () => moveCursor(-1, 0), ArrowRight: () => moveCursor(1, 0), ArrowUp: () => moveCursor(0, -1), ArrowDown: () => moveCursor(0, 1),
  Enter: () => selectCell(cursorCell()), Escape: () => { game.picked = []; redraw(); }, Backspace: undo,
};

addEventListener("keydown", (event) => {
  const shouldIgnore = event.defaultPrevented || event.altKey || event.ctrlKey || event.metaKey || document.querySelector("dialog[open]");
  if (shouldIgnore || !Object.hasOwn(KEYS, event.key) || !document.getElementById("play")) return;
  if (event.key === "Enter" && (event.target.closest("a, button, input") || !cursorCell())) return;
  event.preventDefault();
  KEYS[event.key]();
});

const playerLabel = (player) => (player === game.player ? "you" : game.name || "the model");

function heading() {
  if (game.error && !currentTurn()) return "The game could not be started";
  if (!currentTurn()) return "Loading the model…";
  if (game.pendingMoves) return `${game.name} is thinking…`;
  if (!game.result) return "Your move";
  const best = Math.max(...(currentTurn().value ?? [0]));
  const winners = (currentTurn().value ?? []).flatMap((score, index) => (score === best ? [index + 1] : []));
  return winners.length === 1 ? (winners[0] === game.player ? "You won" : `${game.name} won`) : capitalize(game.result);
}

/** List the config's current and former champions, strongest first. */
function opponentList(config) {
  const { steps } = championHistory(config, store.champions?.configs[config], store.status.clock_ms);
  // An inherited model, or a model that a branch rollback returned to its branch, has no name in this config.
  const ownPeriods = steps.filter((period) => period.cause !== "inherited" && !(period.cause === "branch_promotion" && period.is_rolled_back));
  const champions = [...new Map(ownPeriods.map((period) => [period.model, period])).values()].toSorted((a, b) => b.elo - a.elo).slice(0, MAX_OPPONENTS);
  return champions.length > 1 && [h("h2", null, "Choose an opponent"),
    h("ul", { class: "next" }, champions.map((model) => h("li", { key: model.model },
      h("a", { href: playAddress(config, `g${model.generation}`), "aria-current": game.name === `g${model.generation}` ? "true" : null }, `g${model.generation}`),
      h("span", { class: "dim" }, `${number(model.elo)} Elo`))))];
}

function boardSection() {
  const turn = currentTurn();
  const lastMove = game.moves.at(-1);
  const previous = lastMove && { move: game.turns.at(-2).moves[lastMove] };
  const cells = selectableCells();
  const position = { ...turn, policy: showHints && isUsersTurn() ? turn.policy : [], move: game.picked.map((name) => name.split(" ").map(Number)) };
  const userScores = game.turns.map(({ value }) => value?.[game.player - 1] ?? null);
  const playerCount = turn.value?.length || 2;
  const opponentTurns = game.turns.slice(0, -1).slice(-playerCount + 1).filter(({ player }) => player !== game.player);
  return h("section", null,
    h("p", { class: "turn", role: "status" }, game.error ? h("span", { class: "bad" }, game.error)
      : [pieceIcon(game.player), join(["You", opponentTurns.length > 0 && opponentTurns.map(({ player, text, choice }) => `player ${player} played ${text || choice}`).join(", "), cursorCell() && `Enter plays ${cells.get(cursorCell())}`])]),
    board(position, previous, `The board after ${pluralize(game.moves.length, "move")}`, isUsersTurn() ? { cells, cursor: cursorCell(), choose: selectCell } : null),
    buttonMoves().length > 0 && h("p", { class: "choices", role: "group", "aria-label": "Moves" }, buttonMoves().map((move) => h("button", { key: move, onclick: () => playMove(move) }, move))),
    h("p", { class: "choices" },
      h("button", { onclick: undo, disabled: !game.moves.length || Boolean(game.pendingMoves) }, "Undo"),
      h("button", { "aria-pressed": String(showHints), onclick: () => { showHints = !showHints; redraw(); } }, "Show hints"),
      Array.from({ length: playerCount }, (_, index) => h("button", { key: `as ${index}`, onclick: () => startGame(game.address, index + 1) }, index ? `New game as player ${index + 1}` : "New game, you move first"))),
    turn.value && h("ul", { class: "expected", "aria-label": game.result ? "Result" : "Expected score" }, scoreBars(turn.value, (player) => (playerCount > 2 && player !== game.player ? `player ${player}` : playerLabel(player)))),
    userScores.filter((value) => value !== null).length > 2 && [h("h2", null, "Your expected score by move"), sparkline(userScores, "Your expected score")],
    h("p", { class: "dim" }, "Click a highlighted cell, or select it with the arrow keys and press Enter. Press Backspace to undo a move."));
}

export const play = {
  parentView: "games",
  sources: () => ["champions"],
  load(name) {
    const config = name || Object.keys(store.status.totals).filter((key) => isGame(key, store.status.branches)).sort()[0];
    if (game.address !== config && config && hasScope("submit")) startGame(config, 1);
  },
  draw(name) {
    const [config] = (name || game.address || "").split("/");
    const opponents = config && opponentList(config);
    const gamesLink = h("p", { class: "more" }, h("a", { href: `#games/${encodeURIComponent(config)}` }, `View games of ${config}`));
    if (!hasScope("submit")) return [h("h1", null, "Playing requires a token with the submit scope"), h("p", null, "You can still view recorded games with your current token."), gamesLink];
    return [
      h("header", { class: "view-header" }, h("h1", { "aria-live": "polite" }, heading())),
      h("p", { class: "dim" }, join([config, game.name && `against ${game.name}`])),
      h("div", { class: "two game" }, currentTurn() ? boardSection() : h("p", { class: game.error ? "bad" : "dim" }, game.error || "The game engine is starting on a node that accepts jobs."),
        h("section", null, opponents, gamesLink)),
    ];
  },
};
