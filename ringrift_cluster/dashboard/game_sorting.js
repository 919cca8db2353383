// Sorts the games of a file by length or by the size of the winner's comeback. Both values are known only after the
// game viewer has decoded a game, so a sample of the games is fetched when the user selects a sort order.

import { h } from "./dom.js";
import { read } from "./api.js";
import { capitalize, number, pluralize } from "./text.js";

const SAMPLE_SIZE = 12;
const RETRY_DELAY_MS = 1_500;
const MAX_ATTEMPTS = 40;
const SORT_ORDERS = {
  shortest: { title: "Shortest", sortKey: (game) => game.moves, describe: (game) => pluralize(game.moves, "move") },
  longest: { title: "Longest", sortKey: (game) => -game.moves, describe: (game) => pluralize(game.moves, "move") },
  comeback: { title: "Largest comeback", sortKey: (game) => game.low, describe: (game) => `winner's lowest expected score: ${number(100 * game.low)} %` },
};
let selectedOrder = "";
/** Maps each file to the summaries of its sampled games, and to whether more games are being fetched. */
const samplesByFile = new Map();

/** Count the moves of a game, including those of an opening that its positions omit. */
export const countMoves = (positions) => (positions[0].ply ?? 0) + positions.length - 1;

/**
 * Summarize a game: its length and, in `low`, the winner's lowest expected score (null if unknown or if there is no
 * winner).
 */
export function summarizeGame({ number: gameNumber, result, positions }) {
  const finalScores = positions.at(-1).value ?? [];
  const best = Math.max(...finalScores);
  const winner = finalScores.indexOf(best);
  const winnerScores = positions.slice(0, -1).map(({ value }) => value?.[winner]).filter((value) => value !== undefined);
  const hasWinner = result && finalScores.lastIndexOf(best) === winner;
  return { number: gameNumber, result, moves: countMoves(positions), low: hasWinner && winnerScores.length ? Math.min(...winnerScores) : null };
}

/** Fetch one game, retrying while the node is busy decoding games. */
async function readGame(file, gameNumber) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await read(`games/${file}?number=${gameNumber}`);
    } catch (error) {
      if (error.status !== 503 || attempt === MAX_ATTEMPTS) throw error;
      await new Promise((resolve) => { setTimeout(resolve, RETRY_DELAY_MS); });
    }
  }
}

/** Fetch a sample of games that are evenly spaced in a file. Stop if the file is no longer displayed. */
async function readSample(file, gameCount) {
  const sample = { games: [], isLoading: true };
  samplesByFile.set(file, sample);
  const step = Math.max(Math.floor(gameCount / SAMPLE_SIZE), 1);
  for (let gameNumber = 1; sample.games.length < SAMPLE_SIZE && (!gameCount || gameNumber <= gameCount); gameNumber += step) {
    try {
      sample.games.push(summarizeGame(await readGame(file, gameNumber)));
    } catch {
      break;
    }
    if (!document.querySelector(`[data-file="${file}"]`)) {
      samplesByFile.delete(file);
      return;
    }
    dispatchEvent(new Event("draw"));
  }
  sample.isLoading = false;
  dispatchEvent(new Event("draw"));
}

/** Render the sort buttons and the sorted list of games. */
export function sortedGames(file, gameCount, gameAddress) {
  const toggleOrder = (order) => () => {
    selectedOrder = selectedOrder === order ? "" : order;
    dispatchEvent(new Event("draw"));
  };
  // Defer the fetch until the file's element is in the document.
  if (selectedOrder && !samplesByFile.has(file)) setTimeout(() => samplesByFile.has(file) || readSample(file, gameCount));
  const { games: summaries = [], isLoading = true } = samplesByFile.get(file) ?? {};
  const { sortKey, describe } = SORT_ORDERS[selectedOrder] ?? {};
  const rows = selectedOrder ? summaries.filter((game) => sortKey(game) !== null).sort((a, b) => sortKey(a) - sortKey(b)) : [];
  return h("div", { id: "order", "data-file": file },
    h("p", { class: "choices", role: "group", "aria-label": "Sort the games in this file" },
      Object.entries(SORT_ORDERS).map(([order, { title }]) => h("button", { "aria-pressed": String(order === selectedOrder), onclick: toggleOrder(order) }, title))),
    h("ul", { class: "next" }, rows.map((game) => h("li", { key: `game ${game.number}` },
      h("a", { href: gameAddress(game.number) }, `${capitalize(game.result || "game")} (${number(game.number)})`), h("span", { class: "dim" }, describe(game))))),
    selectedOrder && h("p", { class: "dim" }, isLoading ? "Loading games from this file…" : rows.length ? `Based on a sample of ${pluralize(summaries.length, "game")}.` : "These games do not include the data needed for this sort order."));
}
