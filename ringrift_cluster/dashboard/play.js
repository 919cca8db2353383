// The view in which the user plays against a model, at #play/CONFIG/MODEL. The game's state exists only in the browser.

import { h } from "./dom.js";
import { post } from "./api.js";
import { nameSide, pieceIcon } from "./board_pieces.js";
import { board } from "./boards.js";
import { championHistory } from "./champions.js";
import { isGame } from "./branch_groups.js";
import { announceMoves, appearanceOf, describeOutcome, findWinners, gameAddress } from "./game_facts.js";
import { countPlayers, isKeyForBoard, moveList, playerList, scoreChart } from "./game_panel.js";
import { filterMoves, findButtonMoves, findCandidates, findNearestCell, findNextCell, findSelectableCells } from "./move_picker.js";
import { hasScope, store } from "./polling.js";
import { capitalize, join, number, pluralize } from "./text.js";
import { errorMessage } from "./widgets.js";

const RETRY_DELAY_MS = 1_000;
const MAX_OPPONENTS = 8;
const MAX_MOVE_LENGTH = 100;

/**
 * Create the state of a new game.
 *
 * `player` is the user's player number, or 0 for the side that moves first. `moves` holds the move names, and `turns`
 * the position before each move and the current position. `picked` lists the cells selected so far for the next move,
 * `cursor` is the cell that the keyboard has selected, and `typed` is the text in the field for the next move.
 * `unansweredMoves` are the moves of the request that failed with `error`.
 * `undoneEvents` are the positions of the chance events that Undo has taken back, whose outcomes occur again.
 * `model` is the digest from the first response, because a promotion must not change the opponent.
 */
const newGame = (address, player) => ({ address, player, model: "", moves: [], turns: [], picked: [], cursor: "", typed: "", pendingMoves: null, unansweredMoves: [], undoneEvents: [], name: "", result: "", error: "" });
let game = newGame(null, 0);
let showsHints = false;
/** The cursor is hidden while the user plays with a mouse or by touch. */
let usesKeyboard = false;

const redraw = () => dispatchEvent(new Event("draw"));
const currentTurn = () => game.turns.at(-1);
const isUsersTurn = () => Boolean(currentTurn()?.moves) && !game.pendingMoves && currentTurn().player === game.player;
const playAddress = (...parts) => `#play/${parts.map(encodeURIComponent).join("/")}`;
const selectableCells = () => (isUsersTurn() ? findSelectableCells(currentTurn(), game.picked, appearanceOf(game.turns)) : new Map());
/** The promotion to a queen comes first, so that Enter selects it. */
const buttonMoves = () => (isUsersTurn() ? findButtonMoves(currentTurn(), game.picked) : []).sort((a, b) => b.includes("=Q") - a.includes("=Q"));
const focusBoard = () => document.querySelector("#play .board-area")?.focus({ preventScroll: true });

/** Request the model's reply, in which chance repeats the outcomes of `events` as long as the rules allow them. */
async function fetchReply(request, events) {
  const response = await post("games/play", request);
  const index = response.positions.findIndex(({ chance }) => chance);
  if (index < 0 || !events.length) return response;
  const { text, choice, move, moves } = events[0];
  try {
    const rest = await fetchReply({ ...request, moves: [...response.moves.slice(0, request.moves.length + index), choice] }, events.slice(1));
    return { ...rest, positions: [...response.positions.slice(0, index), { ...response.positions[index], text, choice, move, moves }, ...rest.positions] };
  } catch (error) {
    if (error.code === "bad_move") return response;
    throw error;
  }
}

/** Send the moves so far and apply the model's reply. Stop retrying if the user has started another game. */
async function requestReply(moves) {
  const requestedGame = game;
  const [config, model = "champion"] = requestedGame.address.split("/");
  Object.assign(requestedGame, { pendingMoves: moves, picked: [], error: "" });
  redraw();
  while (game === requestedGame) {
    try {
      const response = await fetchReply({ config, model: requestedGame.model || model, player: requestedGame.player || 1, moves }, requestedGame.undoneEvents);
      requestedGame.undoneEvents.splice(0, response.positions.filter(({ chance }) => chance).length);
      Object.assign(requestedGame, { model: response.model, moves: response.moves, turns: [...requestedGame.turns.slice(0, moves.length), ...response.positions], name: response.name, result: response.result, typed: "", pendingMoves: null });
      document.querySelector("#play .move-entry")?.reset();
      // Player 1 does not start in every game, so take back any moves that the model made for the first side. If the
      // game starts with chance, which can decide who moves first, the user remains player 1.
      const [firstTurn] = response.positions;
      if (!requestedGame.player) Object.assign(requestedGame, { player: firstTurn.player || 1 }, firstTurn.moves && !firstTurn.chance && { moves: [], turns: [firstTurn], result: "" });
    } catch (error) {
      if (error.code === "saturated") {
        await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
        continue;
      }
      Object.assign(requestedGame, { pendingMoves: null, error, unansweredMoves: moves });
    }
    break;
  }
  if (game === requestedGame) redraw();
}

function startGame(address, player) {
  game = newGame(address, player);
  requestReply([]);
}

const findUsersLastTurn = () => game.turns.findLastIndex((turn, index) => index < game.moves.length && turn.player === game.player);

function undo() {
  const index = findUsersLastTurn();
  if (index < 0 || game.pendingMoves) return;
  game.undoneEvents.unshift(...game.turns.slice(index, -1).filter(({ chance }) => chance));
  Object.assign(game, { moves: game.moves.slice(0, index), turns: game.turns.slice(0, index + 1), picked: [], typed: "", result: "", error: "" });
  redraw();
}

function playMove(move) {
  if (usesKeyboard) focusBoard();
  requestReply([...game.moves, move]);
}

function playTypedMove(event) {
  event.preventDefault();
  const moves = buttonMoves();
  const move = game.typed.trim() || (moves.length === 1 && moves[0]);
  if (isUsersTurn() && move) requestReply([...game.moves, move]);
}

/** Return the cell under the keyboard cursor or, if that cell is not selectable, the nearest cell that continues the move. */
function cursorCell() {
  const cells = selectableCells();
  const keys = [...cells.keys()].filter((key) => !cells.get(key).startsOver);
  if (cells.has(game.cursor)) return game.cursor;
  return game.cursor ? findNearestCell(keys, game.cursor) : keys[Math.floor(keys.length / 2)];
}

function selectCell(key) {
  const { startsOver } = selectableCells().get(key);
  game.picked = !startsOver ? [...game.picked, key] : key === game.picked[0] ? [] : [key];
  const [[move, cells], ...others] = findCandidates(currentTurn(), game.picked);
  const isComplete = game.picked.length > 0 && !others.length && cells.length === game.picked.length;
  game.cursor = key;
  if (isComplete) return playMove(move);
  // The cursor leaves a picked piece for its nearest destination.
  const nextCells = [...selectableCells()].filter(([, cell]) => !cell.startsOver).map(([nextKey]) => nextKey);
  game.cursor = findNearestCell(nextCells, key) ?? key;
  redraw();
  // A promotion continues with a choice among buttons.
  return game.picked.length > 0 && document.querySelector("#play .move-choices button")?.focus();
}

/** Return whether the board is turned around, which puts the user's pieces at the bottom. */
function isRotated() {
  const { board: rows, appearance } = game.turns[0];
  const ownRows = rows.flatMap((line, row) => [...line].filter((symbol) => symbol === String(game.player)).map(() => row));
  return appearance?.surface === "checkered" && ownRows.length > 0 && ownRows.reduce((sum, row) => sum + row) / ownRows.length < rows.length / 2 - 1;
}

function moveCursor(down, right) {
  const sign = isRotated() ? -1 : 1;
  if (cursorCell()) game.cursor = findNextCell([...selectableCells().keys()], cursorCell(), sign * down, sign * right);
  focusBoard();
}

function confirmCursor() {
  if (cursorCell()) selectCell(cursorCell());
  else if (buttonMoves().length === 1) playMove(buttonMoves()[0]);
}

function putPieceBack() {
  Object.assign(game, { cursor: game.picked[0] ?? game.cursor, picked: [] });
  focusBoard();
}

const KEYS = {
  ArrowLeft: () => moveCursor(0, -1), ArrowRight: () => moveCursor(0, 1), ArrowUp: () => moveCursor(-1, 0), ArrowDown: () => moveCursor(1, 0),
  Enter: confirmCursor, Escape: putPieceBack, Backspace: undo,
};

addEventListener("keydown", (event) => {
  if (!Object.hasOwn(KEYS, event.key) || !isKeyForBoard(event, "play") || !currentTurn()) return;
  usesKeyboard = true;
  if (event.key === "Enter" && event.target.closest("a, button")) return;
  event.preventDefault();
  KEYS[event.key]();
  redraw();
});
// A visitor returns only to an unfinished game, and only if its address still names the same opponent.
addEventListener("hashchange", ({ oldURL }) => {
  if (!game.model || new URL(oldURL).hash.startsWith("#play")) return;
  const [config, model = "champion"] = game.address.split("/");
  if (game.result || (model === "champion" && game.model !== store.status.champions[config])) game = newGame(null, 0);
});
addEventListener("pointerdown", () => { usesKeyboard = false; });

/** Return the game in the form of a recorded game. */
const recordGame = () => ({
  result: game.result,
  positions: game.turns.map((turn, index) => {
    const move = game.moves[index];
    return move === undefined ? turn : { ...turn, move: turn.moves[move], text: (turn.chance && turn.text) || move };
  }),
});

function heading() {
  if (game.error && !currentTurn()) return "The game could not be started";
  if (!currentTurn()) return "Loading the model…";
  if (game.pendingMoves) return `${game.name} is thinking…`;
  if (!game.result) return "Your move";
  const winners = findWinners(recordGame());
  return winners.length === 1 ? (winners[0] === game.player ? "You won" : `${game.name} won`) : describeOutcome(recordGame()) || capitalize(game.result);
}

/** List the config's current and former champions, strongest first. */
function opponentList(config) {
  const { steps } = championHistory(config, store.champions?.configs[config], store.status.clock_ms);
  // An inherited model, or a model that a branch rollback returned to its branch, has no name in this config.
  const ownPeriods = steps.filter((period) => period.cause !== "inherited" && !(period.cause === "branch_promotion" && period.is_rolled_back));
  const champions = [...new Map(ownPeriods.map((period) => [period.model, period])).values()].toSorted((a, b) => b.elo - a.elo).slice(0, MAX_OPPONENTS);
  return champions.length > 1 && h("div", { key: "opponents" }, h("h2", null, "Choose an opponent"),
    h("p", { class: "choices opponents" }, champions.map((model) =>
      h("a", { key: model.model, class: "button", href: playAddress(config, `g${model.generation}`), "aria-current": game.name === `g${model.generation}` ? "true" : null },
        `g${model.generation} `, h("small", null, `${number(model.elo)} Elo`)))));
}

/** Say what the other players and chance have just played, and what the user can do next. */
function describeTurn(appearance) {
  if (game.picked.length && buttonMoves().length) return "Choose a move below the board";
  const replies = game.pendingMoves ? [] : game.turns.slice(findUsersLastTurn() + 1, -1);
  const cursor = usesKeyboard && selectableCells().get(cursorCell());
  return join([
    announceMoves(appearance, replies.map(({ player, chance, text, choice }) => ({ player, chance, text: text || choice }))),
    showsHints && isUsersTurn() && currentTurn().grid === "text" && `${game.name} would play ${currentTurn().choice}`,
    game.result && currentTurn().text,
    cursor && `Enter selects ${cursor.label}`,
  ]) || `You play ${nameSide(appearance, game.player)}`;
}

function moveButton(appearance, move) {
  const promotedPiece = appearance.pieces === "chess" && /=([KQRBN])/.exec(move)?.[1];
  const title = promotedPiece ? [pieceIcon(appearance, game.player, promotedPiece), move] : ["pass", "swap"].includes(move) ? capitalize(move) : move;
  return h("button", { key: move, value: move, onclick: () => playMove(move) }, title);
}

/** The field for a game that reads typed moves. It stays while the model thinks, so that it keeps the focus. */
function moveEntry() {
  const { notation } = currentTurn();
  const oninput = ({ target }) => {
    game.typed = target.value;
    redraw();
  };
  return notation && h("form", { key: "entry", class: "move-entry", onsubmit: playTypedMove },
    h("input", { name: "move", value: game.typed, controlled: true, oninput, maxlength: MAX_MOVE_LENGTH, placeholder: `A move, such as ${notation}`, "aria-label": "Your move", autocomplete: "off", autocapitalize: "none", spellcheck: "false" }),
    h("button", { class: "primary", disabled: !isUsersTurn() }, "Play"));
}

function boardSection({ positions }) {
  const turn = currentTurn();
  const appearance = appearanceOf(positions);
  const pick = isUsersTurn() ? { player: game.player, cells: selectableCells(), picked: game.picked, cursor: usesKeyboard && cursorCell(), choose: selectCell } : null;
  const pending = game.pendingMoves && { player: game.player, cells: turn.moves[game.pendingMoves.at(-1)] };
  const label = `The board after ${pluralize(game.moves.length, "move")}`;
  return h("section", { class: "card table", "aria-label": "Board" },
    h("p", { class: "turn", role: "status" }, game.error ? h("span", { class: "bad" }, errorMessage(game.error)) : describeTurn(appearance)),
    h("div", { key: "stage", class: "board-area", tabindex: 0, role: "application", "aria-label": "Select a cell with the arrow keys and press Enter" },
      board(turn, { appearance, label, lastMove: positions.at(-2)?.move, showsPolicy: showsHints && isUsersTurn(), isRotated: isRotated(), pending, pick })),
    moveEntry(),
    h("p", { key: "choices", class: "choices move-choices", role: "group", "aria-label": "Other moves" }, filterMoves(buttonMoves(), game.typed).map((move) => moveButton(appearance, move))));
}

function sideSection(record, config) {
  const { positions } = record;
  const appearance = appearanceOf(positions);
  const players = Array.from({ length: Math.max(countPlayers(positions), 2) }, (_, index) => index + 1);
  const toggleHints = () => {
    showsHints = !showsHints;
    redraw();
  };
  return h("section", { class: "card side", "aria-label": "Players and moves" },
    playerList(positions, positions.length - 1, players.map((player) => (player === game.player ? "you" : game.name)), findWinners(record)),
    h("p", { class: "choices" },
      h("button", { name: "undo", onclick: undo, disabled: findUsersLastTurn() < 0 || Boolean(game.pendingMoves) }, "Undo"),
      h("button", { name: "hints", "aria-pressed": String(showsHints), onclick: toggleHints }, "Show hints")),
    moveList(positions, positions.length - 1),
    scoreChart(positions, positions.length - 1, game.player, "Your expected score"),
    h("div", { key: "new" }, h("h2", null, "New game"), h("p", { class: "choices" }, players.map((player) =>
      h("button", { name: "new", value: player, onclick: () => startGame(game.address, player) }, pieceIcon(appearance, player), `As ${nameSide(appearance, player)}`)))),
    opponentList(config),
    h("p", { key: "keys", class: "dim keys" }, "Arrow keys select, ", h("kbd", null, "Enter"), " plays, ", h("kbd", null, "Backspace"), " undoes"));
}

export const play = {
  parentView: "games",
  sources: () => ["champions"],
  load(name) {
    const config = name || Object.keys(store.status.totals).filter((key) => isGame(key, store.status.branches)).sort()[0];
    if (game.address !== config && config && hasScope("submit")) startGame(config, 0);
    // A view is loaded only while the node responds, so the connection is back.
    else if (game.error?.status === 0) requestReply(game.unansweredMoves);
  },
  draw(name) {
    const [config] = (name || game.address || "").split("/");
    const gamesLink = h("a", { href: gameAddress(config) }, "View recorded games");
    if (!hasScope("submit")) return [h("h1", null, "Playing requires a token with the submit scope"), h("p", null, "You can still view recorded games with your current token."), h("p", { class: "more" }, gamesLink)];
    if (!config) return [h("h1", null, "No model to play against"), h("p", null, "No config has been trained yet.")];
    const record = currentTurn() && recordGame();
    return [
      h("header", { class: "view-header" }, h("h1", { "aria-live": "polite" }, heading())),
      h("p", { class: "dim" }, join([config, game.name && `against ${game.name}`]), " · ", gamesLink),
      record ? h("div", { key: "game", class: "game" }, boardSection(record), sideSection(record, config))
        : h("section", { class: "card game-record" },
          h("p", { class: game.error ? "bad" : "dim" }, game.error ? errorMessage(game.error) : "The game engine is starting on a node that accepts jobs."),
          game.error && [h("p", null, h("button", { name: "retry", onclick: () => startGame(game.address, game.player) }, "Try again")), opponentList(config)]),
    ];
  },
};
