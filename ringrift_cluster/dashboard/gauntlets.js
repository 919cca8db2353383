// The panel that lists the latest gating matches (called gauntlets in the API), both running and finished.

import { h } from "./dom.js";
import { sprtBar } from "./chart.js";
import { store } from "./polling.js";
import { formatDuration, join, number, pluralize, shortenDigests, signed } from "./text.js";

const MAX_MATCHES = 10;

/** Sum a tally into [wins, draws, losses]. */
export const score = (tally) => ["wins_a", "draws", "wins_b"].map((key) => tally.reduce((sum, entry) => sum + entry[key], 0));

/**
 * Render the two players of a match. A match whose ID starts with "watch-" is the regression check of a new champion.
 */
export function matchPlayers({ spec }, names) {
  const name = (player) => names[player.split("@")[0]] ?? shortenDigests(player.split("@")[0]);
  return [
    h("a", { href: `#model/${spec.candidate}` }, h("strong", null, `${spec.config} ${name(spec.candidate)}`)),
    ` against ${name(spec.opponent)}${spec.gauntlet.startsWith("watch-") ? " (regression check)" : ""}`,
  ];
}

/** Describe the current result of a gating match. */
export function describeMatch({ tally }, { elo, elo_low: low, elo_high: high, llr, upper, lower }) {
  const gameCount = score(tally).reduce((sum, games) => sum + games, 0);
  if (!gameCount) return "no games have finished yet";
  const standing = low > 0 ? "ahead" : high < 0 ? "behind" : "inconclusive";
  const progress = Math.min(llr >= 0 ? llr / upper : llr / lower, 1);
  return `${standing} after ${pluralize(gameCount, "game")}: ${signed(elo)} Elo (${signed(low)} to ${signed(high)}); ${number(100 * progress)} % of the way to ${llr >= 0 ? "acceptance" : "rejection"}`;
}

function matchItem(match, nowMs) {
  const { spec, status } = match;
  const statistics = store.gauntlets.readings[spec.gauntlet];
  const running = status === "running";
  return h("li", { key: spec.gauntlet, class: running ? "test running" : "test" },
    h("span", null, matchPlayers(match, store.gauntlets.names)),
    h("span", { class: "end" }, h("span", { class: `verdict ${status}` }, status), h("span", { class: "dim" }, running ? ` for ${formatDuration(nowMs - match.started_at_ms)}` : ` ${formatDuration(nowMs - match.finished_at_ms)} ago`)),
    sprtBar(statistics),
    h("span", { class: "end dim" }, join([`LLR ${signed(statistics.llr, 2)}`, score(match.tally).join("–")])));
}

export function gauntletsPanel() {
  const { status, gauntlets: response } = store;
  if (!status || !response) return null;
  const matches = [...response.gauntlets].sort((a, b) => (b.status === "running") - (a.status === "running")).slice(0, MAX_MATCHES);
  return [
    h("h2", { id: "gauntlets-title" }, "Gating matches", h("small", null, "won–drawn–lost")),
    matches.length === 0 && h("p", { class: "empty" }, "No candidate model has been evaluated yet."),
    h("ul", null, matches.map((match) => matchItem(match, status.clock_ms))),
  ];
}
