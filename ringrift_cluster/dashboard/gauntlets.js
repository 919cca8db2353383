// Describes gating matches, which the API calls gauntlets.

import { h } from "./dom.js";
import { formatEloDifference, number, pluralize, shortenDigests } from "./text.js";

/** Sum a tally into [wins, draws, losses]. */
export const score = (tally) => ["wins_a", "draws", "wins_b"].map((key) => tally.reduce((sum, entry) => sum + entry[key], 0));

/** Name the two players of a match. A match whose ID starts with "watch-" is the regression check of a new champion. */
export function gatingTitle({ spec }, names) {
  const name = (player) => names[player.split("@")[0]] ?? shortenDigests(player.split("@")[0]);
  return `${name(spec.candidate)} against ${name(spec.opponent)}${spec.gauntlet.startsWith("watch-") ? " (regression check)" : ""}`;
}

export const gatingLink = (match, names) => h("a", { href: `#gating/${encodeURIComponent(match.spec.gauntlet)}` }, h("strong", null, match.spec.config), ` ${gatingTitle(match, names)}`);

/** Describe the current result of a gating match. */
export function describeMatch({ tally }, statistics) {
  const { elo_low: low, elo_high: high, llr, upper, lower } = statistics;
  const gameCount = score(tally).reduce((sum, games) => sum + games, 0);
  if (!gameCount) return "no games have finished yet";
  const standing = low > 0 ? "ahead" : high < 0 ? "behind" : "inconclusive";
  const progress = Math.min(llr >= 0 ? llr / upper : llr / lower, 1);
  return `${standing} after ${pluralize(gameCount, "game")}: ${formatEloDifference(statistics)}; ${number(100 * progress)} % of the way to ${llr >= 0 ? "acceptance" : "rejection"}`;
}
