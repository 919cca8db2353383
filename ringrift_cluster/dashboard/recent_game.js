// A small board with the end of a config's recent game, for the home page.
//
// Reading a game starts a short program on a node, but no job, and writes nothing. A game is read only while its board
// is on screen, and is kept for some minutes, also across reloads of the tab.

import { h, svg } from "./dom.js";
import { read } from "./api.js";
import { describeGame, gameAddress, isRecordText } from "./game_facts.js";
import { readGame, runInTurn, thumbnail } from "./game_previews.js";
import { store } from "./polling.js";
import { join } from "./text.js";

const REFRESH_INTERVAL_MS = 5 * 60_000;
/** The interval while a config has no stored game. Listing the files starts no program. */
const EMPTY_INTERVAL_MS = 20_000;
const CHECK_DELAY_MS = 150;
/** A proxy can serve several clusters under different paths of one origin. */
const STORAGE_PREFIX = `ringrift-recent-game${location.pathname}`;
/** A larger text board is unreadable as a thumbnail. */
const MAX_TEXT_ROWS = 24;

/** For each config: when to look for a newer game, the last file that was tried, its model, and its game if readable. */
const entries = new Map();
const loadingConfigs = new Set();

const canHaveGames = (config) => store.status.totals[config]?.games > 0;

function findEntry(config) {
  if (!entries.has(config)) entries.set(config, JSON.parse(sessionStorage.getItem(STORAGE_PREFIX + config)));
  return entries.get(config);
}

function saveEntry(config, entry) {
  entries.set(config, entry);
  try {
    sessionStorage.setItem(STORAGE_PREFIX + config, JSON.stringify(entry));
  } catch {
    // The storage is full, so the game is kept only until the page is reloaded.
  }
}

function isOnScreen(config) {
  const element = [...document.querySelectorAll(".recent-game")].find(({ dataset }) => dataset.config === config);
  const box = element?.getBoundingClientRect();
  return !document.hidden && box?.height > 0 && box.bottom > 0 && box.top < innerHeight;
}

async function loadNewestGame(config) {
  const previous = findEntry(config);
  let entry = { ...previous, dueMs: Date.now() + REFRESH_INTERVAL_MS };
  try {
    const { files: [newest] } = await read(`games?config=${encodeURIComponent(config)}&limit=1`);
    if (!newest) {
      entry = { dueMs: Date.now() + EMPTY_INTERVAL_MS };
    } else if (newest.file !== previous?.game?.file) {
      entry.hasFiles = true;
      const game = await readGame(newest.file, 1, { isWanted: () => isOnScreen(config), onlyEnd: true });
      const { grid, board: rows } = game.positions.at(-1);
      const isDrawable = !isRecordText(game) && (grid !== "text" || rows.length <= MAX_TEXT_ROWS);
      entry = { ...entry, model: newest.model, game: isDrawable ? game : null };
    }
  } catch (error) {
    // The previous game or the placeholder stays. The Games view explains why a game cannot be shown.
    if (error.code !== "not_shown" && !previous?.hasFiles) entry.dueMs = Date.now() + EMPTY_INTERVAL_MS;
  }
  saveEntry(config, entry);
  dispatchEvent(new Event("draw"));
}

function loadVisibleGames() {
  for (const { dataset: { config } } of document.querySelectorAll(".recent-game")) {
    const isDue = (findEntry(config)?.dueMs ?? 0) <= Date.now();
    if (!isDue || loadingConfigs.has(config) || !canHaveGames(config) || !isOnScreen(config)) continue;
    loadingConfigs.add(config);
    runInTurn(() => isOnScreen(config) && loadNewestGame(config)).finally(() => loadingConfigs.delete(config));
  }
}

let checkTimer = 0;

/** Look for boards to load shortly after the page has been drawn or scrolled. */
function scheduleCheck() {
  checkTimer ||= setTimeout(() => {
    checkTimer = 0;
    loadVisibleGames();
  }, CHECK_DELAY_MS);
}

addEventListener("scroll", scheduleCheck, { passive: true });

const emptyBoard = () => svg("svg", { class: "empty-board", viewBox: "0 0 100 100", "aria-hidden": "true" },
  svg("path", { d: [26, 42, 58, 74].map((at) => `M26 ${at}H74M${at} 26V74`).join("") }));

/** Render the final board of a recent game with a caption, or a placeholder of the same size. */
export function recentGame(config) {
  scheduleCheck();
  const entry = findEntry(config);
  const figure = (picture, caption) => h("figure", { key: `recent game of ${config}`, class: "recent-game", "data-config": config }, picture, h("figcaption", null, caption));
  if (entry?.game) {
    return figure(h("a", { class: "picture", href: gameAddress(config, entry.game.file, entry.game.number) }, thumbnail(entry.game)), join([entry.model, describeGame(entry.game)]));
  }
  const caption = !canHaveGames(config) ? "No games yet" : !entry ? "Loading a game…" : entry.hasFiles ? h("a", { href: gameAddress(config) }, "No board to show") : "No stored games";
  return figure(h("div", { class: "picture" }, emptyBoard()), caption);
}
