// The games of one file as thumbnails: in the order of the file, or a sample sorted by length or by the winner's comeback.
// A game's length and scores are known only after a node has read the game, so sorting uses a sample.

import { h } from "./dom.js";
import { countMoves, describeLength, describeOutcome, findWinners, gameAddress, isRecordText } from "./game_facts.js";
import { readGame, runInTurn, thumbnail } from "./game_previews.js";
import { join, number, pluralize } from "./text.js";

const PAGE_SIZE = 6;
const SAMPLE_SIZE = 12;
const SORT_ORDERS = {
  shortest: { title: "Shortest", sortKey: ({ game }) => countMoves(game.positions) },
  longest: { title: "Longest", sortKey: ({ game }) => -countMoves(game.positions) },
  comeback: { title: "Largest comeback", sortKey: ({ low }) => low, describe: ({ low }) => `came back from ${number(100 * low)} %` },
};
let selectedOrder = "";
/** The displayed file, and its games by number as {game, low, isWhole} or {error}. */
let gallery = { file: "", previews: new Map(), wantedNumbers: [], isLoading: false };

/** Return the winner's lowest expected score, or null if it is unknown or there is no winner. */
function findLowestScore(game) {
  const winners = findWinners(game);
  const scores = game.positions.slice(0, -1).map(({ value }) => value?.[winners[0] - 1]).filter((value) => value !== undefined);
  return winners.length === 1 && scores.length ? Math.min(...scores) : null;
}

/** Return whether a game has been read as far as the selected order needs. */
const isLoaded = (preview) => Boolean(preview) && (Boolean(preview.error) || preview.isWhole || selectedOrder !== "comeback");

/** Read the wanted games one by one. Stop at the first failure, or when the file is no longer displayed. */
async function loadPreviews(loading) {
  const isWanted = () => gallery === loading && !document.hidden && Boolean(document.getElementById("gallery"));
  const findNext = () => loading.wantedNumbers.find((gameNumber) => !isLoaded(loading.previews.get(gameNumber)));
  if (loading.isLoading) return;
  loading.isLoading = true;
  for (let gameNumber = findNext(); gameNumber && isWanted(); gameNumber = findNext()) {
    const isWhole = selectedOrder === "comeback";
    try {
      const game = await runInTurn(() => readGame(loading.file, gameNumber, { isWanted, onlyEnd: !isWhole }));
      loading.previews.set(gameNumber, { game, isWhole, low: isWhole ? findLowestScore(game) : null });
    } catch (error) {
      // After a lost connection, the next drawing tries again.
      if (!isWanted() || error.status === 0) break;
      // The next games would fail too, because the file has ended or the node cannot read it.
      const unread = loading.wantedNumbers.filter((other) => other >= gameNumber && !isLoaded(loading.previews.get(other)));
      for (const other of unread) loading.previews.set(other, { error });
    }
    dispatchEvent(new Event("draw"));
  }
  loading.isLoading = false;
}

/** Choose the games to show: the page that contains `current`, or a sample that is evenly spaced in the file. */
function chooseNumbers(gameCount, current) {
  const step = selectedOrder ? Math.max(Math.floor(gameCount / SAMPLE_SIZE), 1) : 1;
  const first = selectedOrder ? 1 : current - ((current - 1) % PAGE_SIZE);
  return Array.from({ length: selectedOrder ? SAMPLE_SIZE : PAGE_SIZE }, (_, index) => first + index * step).filter((gameNumber) => !gameCount || gameNumber <= gameCount);
}

function tile(config, gameNumber, preview, isCurrent) {
  const game = preview?.game;
  const details = game && (SORT_ORDERS[selectedOrder]?.describe?.(preview) ?? describeLength(game.positions));
  return h("li", { key: `game ${gameNumber}` }, h("a", { class: "game-tile", href: gameAddress(config, gallery.file, gameNumber), "aria-current": isCurrent ? "true" : null },
    h("span", { class: "picture" }, game && !isRecordText(game) && thumbnail(game)),
    h("strong", null, (game && describeOutcome(game)) || `Game ${number(gameNumber)}`),
    h("small", null, game ? join([`#${gameNumber}`, details]) : preview ? "not loaded" : "loading…")));
}

/** Render the sort buttons and the thumbnails of a file with `gameCount` games, which is 0 if the count is unknown. */
export function gameGallery(config, file, gameCount, current) {
  if (gallery.file !== file) gallery = { file, previews: new Map(), wantedNumbers: [], isLoading: false };
  gallery.wantedNumbers = chooseNumbers(gameCount, current);
  // Defer the fetch until the gallery is in the document.
  setTimeout(loadPreviews, 0, gallery);
  const { previews, wantedNumbers } = gallery;
  const sortKey = SORT_ORDERS[selectedOrder]?.sortKey;
  const readNumbers = wantedNumbers.filter((gameNumber) => previews.get(gameNumber)?.game);
  const shownNumbers = sortKey
    ? readNumbers.filter((gameNumber) => sortKey(previews.get(gameNumber)) !== null).sort((a, b) => sortKey(previews.get(a)) - sortKey(previews.get(b)))
    : wantedNumbers.filter((gameNumber) => gameCount || !previews.get(gameNumber)?.error);
  const isComplete = wantedNumbers.every((gameNumber) => isLoaded(previews.get(gameNumber)));
  const toggleOrder = (order) => () => {
    selectedOrder = selectedOrder === order ? "" : order;
    for (const [gameNumber, { error }] of previews) if (error) previews.delete(gameNumber);
    dispatchEvent(new Event("draw"));
  };
  return h("section", { key: "gallery", id: "gallery", class: "card" },
    h("header", null, h("h2", null, "Games in this file"),
      h("p", { class: "choices", role: "group", "aria-label": "Sort the games in this file" },
        Object.entries(SORT_ORDERS).map(([order, { title }]) => h("button", { name: order, "aria-pressed": String(order === selectedOrder), onclick: toggleOrder(order) }, title)))),
    h("ul", { class: "game-tiles" }, shownNumbers.map((gameNumber) => tile(config, gameNumber, previews.get(gameNumber), gameNumber === current))),
    selectedOrder && h("p", { class: "more" }, !isComplete ? "Loading games from this file…" : shownNumbers.length ? `Based on a sample of ${pluralize(readNumbers.length, "game")}.` : "These games do not include the data needed for this sort order."));
}
