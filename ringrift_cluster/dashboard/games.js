// The Games view, which replays recorded games. Its URL is #games/CONFIG/FILE/NUMBER, where NUMBER selects a game in
// the file.

import { h } from "./dom.js";
import { isGame, parentGame } from "./branch_groups.js";
import { describeGame, gameAddress, isRecordText } from "./game_facts.js";
import { gameGallery } from "./game_gallery.js";
import { countPlayers } from "./game_panel.js";
import { hasScope, readCached, store, toLocalTime } from "./polling.js";
import { replaySection } from "./replay.js";
import { capitalize, formatTime, join, number, pluralize, shortenPlayerNames } from "./text.js";
import { configNames, scrollable } from "./widgets.js";

const MAX_FILES = 100;
const MAX_MODELS = 12;
const RETRY_INTERVAL_MS = 1_000;
/** The file that is displayed for a URL that names none. It stays when newer games arrive. */
let defaultFile = { name: null, file: "" };

addEventListener("hashchange", () => {
  if (!location.hash.startsWith("#games")) defaultFile = { name: null, file: "" };
});

const formatFileTime = (file) => formatTime(toLocalTime(file.created_at_ms));

const recordSection = ({ positions: [record] }) => h("section", { class: "card game-record" },
  h("pre", { class: "lines", tabindex: 0 }, record.board.join("\n")),
  record.text && h("p", { id: "record-note", class: "dim" }, capitalize(record.text)));

/** Name the players. Training data comes from self-play, so the file's model played every side. */
const namePlayers = ({ positions }, file) =>
  shortenPlayerNames(positions[0].players ?? Array(countPlayers(positions)).fill(file && file.kind !== "records" ? file.model : ""));

/** Summarize the newest files with one row for each model. */
function modelTable(config, files, selectedFile) {
  const periods = store.champions?.configs[config]?.periods ?? [];
  const groups = [...Map.groupBy(files, ({ model, kind }) => model || (kind === "records" ? "Game records" : "Unknown model"))].slice(0, MAX_MODELS);
  const findRating = (title) => periods.findLast(({ generation }) => `g${generation}` === title)?.elo;
  const hasRatings = groups.some(([title]) => findRating(title) !== undefined);
  const rows = groups.map(([title, group]) => h("tr", { key: title },
    h("td", null, h("a", { href: gameAddress(config, group[0].file, 1), "aria-current": group.some(({ file }) => file === selectedFile) ? "true" : null }, title)),
    hasRatings && h("td", { class: "number" }, number(findRating(title))),
    h("td", { class: "number" }, number(group.reduce((sum, { games: count }) => sum + count, 0) || null)),
    h("td", { class: "number" }, formatFileTime(group[0]))));
  return h("section", { key: "models", id: "games-by-model", class: "card" },
    h("h2", null, "Games by model", files.length === MAX_FILES && h("small", null, `in the newest ${MAX_FILES} files`)),
    scrollable("Games by model", h("table", null,
      h("thead", null, h("tr", null, ["Model", hasRatings && "Elo", "Games", "Latest"].filter(Boolean).map((title, index) => h("th", { scope: "col", class: index ? "number" : null }, title)))),
      h("tbody", null, rows))));
}

/** Render the menu of files and the links to the neighboring games. */
function gameNavigation(config, files, selectedFile, gameNumber) {
  const gameCount = files.find(({ file }) => file === selectedFile)?.games ?? 0;
  const gameLink = (arrow, label, to, isEnabled) => (isEnabled ? h("a", { key: label, class: "button", href: gameAddress(config, selectedFile, to), "aria-label": label, title: label }, arrow)
    : h("button", { key: `no ${label}`, disabled: true, "aria-label": label }, arrow));
  const options = files.map((entry) => [entry.file, join([formatFileTime(entry), entry.model, entry.games && pluralize(entry.games, "game")])]);
  if (!files.some(({ file }) => file === selectedFile)) options.push([selectedFile, "Another file"]);
  return h("div", { key: "navigation", class: "game-navigation" },
    h("select", { name: "file", "aria-label": "File", controlled: true, onchange: ({ target }) => { location.hash = gameAddress(config, target.value, 1); } },
      options.map(([value, title]) => h("option", { value, selected: value === selectedFile }, title))),
    h("span", { class: "game-number" },
      gameLink("‹", "Previous game", gameNumber - 1, gameNumber > 1),
      h("span", { key: "number", class: "dim" }, `game ${number(gameNumber)}${gameCount ? ` of ${number(gameCount)}` : ""}`),
      gameLink("›", "Next game", gameNumber + 1, !gameCount || gameNumber < gameCount)),
    hasScope("submit") && !store.status.evaluation_only_configs.includes(config) && h("a", { key: "play", class: "button play-link", href: `#play/${encodeURIComponent(config)}` }, "Play against the champion"));
}

export const games = {
  title: "Games",
  sources: () => ["champions"],
  pollIntervalMs: (data) => data?.error?.code === "saturated" && RETRY_INTERVAL_MS,
  async load(name) {
    const [requestedConfig, requestedFile, requestedNumber] = name.split("/");
    const configs = configNames().filter((key) => isGame(key, store.status.branches));
    const config = requestedConfig || configs.find((key) => store.status.totals[key]?.games) || configs[0];
    if (!config) return { configs };
    const { files } = await readCached(`games?config=${encodeURIComponent(config)}&limit=${MAX_FILES}`, 30, 120);
    if (defaultFile.name !== name || !defaultFile.file) defaultFile = { name, file: files[0]?.file };
    const selectedFile = requestedFile || defaultFile.file;
    if (!selectedFile) return { configs, config };
    const data = { configs, config, files, selectedFile, gameNumber: Number(requestedNumber) || 1 };
    try {
      return { ...data, game: await readCached(`games/${selectedFile}?number=${data.gameNumber}`, 3600) };
    } catch (error) {
      if (!error.status) throw error;
      if (error.code !== "saturated") defaultFile.file = "";
      return { ...data, error };
    }
  },
  draw(name, { configs, config, files, selectedFile, gameNumber, game, error }) {
    const file = files?.find((entry) => entry.file === selectedFile);
    const isLoading = error?.code === "saturated";
    const isReplay = Boolean(game) && !isRecordText(game);
    const title = isReplay ? describeGame(game) : game ? "Game record" : isLoading ? "Loading the game…" : "No game to show";
    return [
      h("header", { class: "view-header" }, h("h1", null, title),
        h("p", { class: "choices" }, configs.map((key) => h("a", { class: "button", href: gameAddress(key), "aria-current": key === parentGame(config ?? "", store.status.branches) ? "page" : null }, key)))),
      !files && h("p", null, config ? `No game files are stored for ${config}.` : "No games have been played yet."),
      files && [
        gameNavigation(config, files, selectedFile, gameNumber),
        isReplay ? replaySection(game, namePlayers(game, file)) : game ? recordSection(game) : h("section", { class: "card game-record" }, h("p", { class: isLoading ? "dim" : "bad" }, error.message)),
        h("div", { key: "lists", class: "game-lists" }, isReplay && gameGallery(config, selectedFile, file?.games ?? 0, gameNumber), files.length > 0 && modelTable(config, files, selectedFile)),
      ],
    ];
  },
};
