// The Games view, which replays recorded games. Its URL is #games/CONFIG/FILE/NUMBER, where NUMBER selects a game in
// the file.

import { h } from "./dom.js";
import { board, pieceIcon } from "./boards.js";
import { sparkline } from "./chart.js";
import { isGame, parentGame } from "./branch_groups.js";
import { countMoves, sortedGames } from "./game_sorting.js";
import { readCached, store, toLocalTime } from "./polling.js";
import { capitalize, formatTime, join, number, pluralize } from "./text.js";

const MAX_FILES = 12;
/** The game that is displayed, and the index of the current position. */
let replay = { game: null, positionIndex: 0 };

const gameAddress = (...parts) => `#games/${parts.map(encodeURIComponent).join("/")}`;

function goToPosition(to) {
  const last = (replay.game?.positions.length ?? 1) - 1;
  replay.positionIndex = Math.min(Math.max(to, 0), last);
  dispatchEvent(new Event("draw"));
}

const KEYS = { ArrowLeft: () => replay.positionIndex - 1, ArrowRight: () => replay.positionIndex + 1, Home: () => 0, End: () => Infinity };

addEventListener("keydown", (event) => {
  const getTarget = KEYS[event.key];
  const shouldIgnore = event.defaultPrevented || event.altKey || event.ctrlKey || event.metaKey || document.querySelector("dialog[open]");
  if (!getTarget || shouldIgnore || !replay.game || !document.getElementById("games")) return;
  event.preventDefault();
  goToPosition(getTarget());
});

/** Render each player's final or expected score. `playerLabel` returns the name to display for a player number. */
export const scoreBars = (value, playerLabel = (player) => `player ${player}`) => (value ?? []).map((score, index) =>
  h("li", null, pieceIcon(index + 1), `${playerLabel(index + 1)} `, h("progress", { value: score, max: 1, "aria-label": playerLabel(index + 1) }), ` ${Math.round(100 * score)} %`));

function boardSection({ positions, result }) {
  const position = positions[replay.positionIndex];
  const moveCount = countMoves(positions);
  const openingMoves = positions[0].ply ?? 0;
  const moveNumber = openingMoves + replay.positionIndex + 1;
  const isFinal = moveNumber > moveCount;
  const statusText = isFinal ? capitalize(result || "the game is over") : `${position.player ? `Player ${position.player}` : "A player"} plays ${position.text || "in the dashed cell"}`;
  const stepButton = (title, label, to) => h("button", { "aria-label": label, onclick: () => goToPosition(to) }, title);
  const scores = positions.map(({ value }) => value?.[0] ?? null);
  return h("section", null,
    h("p", { class: "turn", role: "status" }, !isFinal && position.player ? pieceIcon(position.player) : null, statusText),
    board(position, positions[replay.positionIndex - 1], isFinal ? "The final position" : `The board before move ${moveNumber}`),
    h("p", { class: "steps-of-game" },
      stepButton("⇤", "First position", 0), stepButton("←", "Previous move", replay.positionIndex - 1),
      h("span", null, isFinal ? `final position, after ${pluralize(moveCount, "move")}` : `move ${number(moveNumber)} of ${number(moveCount)}`),
      stepButton("→", "Next move", replay.positionIndex + 1), stepButton("⇥", "Final position", Infinity)),
    position.value && h("ul", { class: "expected", "aria-label": isFinal ? "Result" : "Expected score" }, scoreBars(position.value)),
    scores.filter((value) => value !== null).length > 2 && [h("h2", null, "Expected score of player 1 by move"), sparkline(scores, "Expected score of player 1")],
    openingMoves > 0 && h("p", { id: "opening", class: "dim" }, `The replay starts after an opening of ${pluralize(openingMoves, "move")}, which the file does not record.`),
    h("p", { class: "dim" }, "Use the arrow keys to step through the game. A dashed outline marks the move played, and shading shows the policy (move probabilities)."));
}

/** Return whether a game is the text of a record, such as PGN, instead of a sequence of positions. */
const isRecordText = (game) => game?.positions.length === 1 && game.positions[0].grid === "text" && !game.result;

const recordSection = ({ positions: [record] }) => h("section", null,
  h("pre", { class: "lines", tabindex: 0 }, record.board.join("\n")),
  record.text && h("p", { id: "record-note", class: "dim" }, capitalize(record.text)));

function gameList(config, files, selectedFile, gameNumber, isSortable) {
  const gameCount = files.find(({ file }) => file === selectedFile)?.games ?? 0;
  const gameLink = (title, to) => h("a", { class: "button", href: gameAddress(config, selectedFile, to) }, title);
  return h("section", null,
    h("p", { class: "choices" }, gameNumber > 1 && gameLink("Previous game", gameNumber - 1), (!gameCount || gameNumber < gameCount) && gameLink("Next game", gameNumber + 1),
      h("span", { class: "dim" }, `game ${number(gameNumber)}${gameCount ? ` of ${number(gameCount)}` : ""} in this file`)),
    isSortable && sortedGames(selectedFile, gameCount, (otherNumber) => gameAddress(config, selectedFile, otherNumber)),
    h("h2", null, "Latest games"),
    h("ul", { class: "next" }, files.map((gameFile) => h("li", { key: gameFile.file },
      h("a", { href: gameAddress(config, gameFile.file, 1), "aria-current": gameFile.file === selectedFile ? "true" : null }, gameFile.model ? `${gameFile.model} played ${pluralize(gameFile.games, "game")}` : gameFile.games ? pluralize(gameFile.games, "game") : "games"),
      h("span", { class: "dim" }, formatTime(toLocalTime(gameFile.created_at_ms)))))),
    h("p", { class: "more" }, h("a", { class: "button", href: `#play/${encodeURIComponent(config)}` }, "Play against the champion")));
}

export const games = {
  title: "Games",
  sources: () => [],
  async load(name) {
    const [requestedConfig, file, requestedNumber] = name.split("/");
    const configs = Object.keys(store.status.totals).filter((key) => isGame(key, store.status.branches)).sort();
    const config = requestedConfig || configs.find((key) => store.status.totals[key].games) || configs[0];
    if (!config) return { configs };
    const { files } = await readCached(`games?config=${encodeURIComponent(config)}&limit=${MAX_FILES}`, 20);
    // Keep the displayed game when newer games arrive, even if the URL selects no specific file.
    const keepCurrentGame = !file && replay.name === name && replay.game;
    const selectedFile = keepCurrentGame ? replay.game.file : file || files[0]?.file;
    if (!selectedFile) return { configs, config };
    const gameNumber = keepCurrentGame ? replay.game.number : Number(requestedNumber) || 1;
    try {
      const game = await readCached(`games/${selectedFile}?number=${gameNumber}`, 3600);
      if (replay.game !== game) replay = { name, game, positionIndex: keepCurrentGame ? replay.positionIndex : 0 };
      return { configs, config, files, game };
    } catch (error) {
      if (!error.status) throw error;
      replay = { game: null, positionIndex: 0 };
      return { configs, config, files, selectedFile, gameNumber, error };
    }
  },
  draw(name, { configs, config, files, game, selectedFile, gameNumber, error }) {
    const file = files?.find((entry) => entry.file === (game?.file ?? selectedFile));
    const title = isRecordText(game) ? "Game record" : game ? `${capitalize(game.result || "a game")} ${game.result ? "in" : "of"} ${pluralize(countMoves(game.positions), "move")}` : error?.code === "saturated" ? "Loading the game…" : "No game to show";
    return [
      h("header", { class: "view-header" }, h("h1", null, title),
        h("p", { class: "choices" }, configs.map((key) => h("a", { class: "button", href: gameAddress(key), "aria-current": key === parentGame(config ?? "", store.status.branches) ? "page" : null }, key)))),
      h("p", { class: "dim" }, join([config, file?.model && `played by ${file.model}`, file && formatTime(toLocalTime(file.created_at_ms))])),
      !files && h("p", null, config ? `No game files are stored for ${config}.` : "No games have been played yet."),
      files && h("div", { class: "two game" },
        isRecordText(game) ? recordSection(game) : game ? boardSection(game) : h("p", { class: error.code === "saturated" ? "dim" : "bad" }, error.message),
        gameList(config, files, game?.file ?? selectedFile, game?.number ?? gameNumber, !isRecordText(game))),
    ];
  },
};
