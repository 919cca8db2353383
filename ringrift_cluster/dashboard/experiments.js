// The panel that lists tournaments, A/B tests and parameter searches, and the dialog of an A/B test.

import { h } from "./dom.js";
import { intervalBar } from "./chart.js";
import { post, read } from "./api.js";
import { hasScope, store } from "./polling.js";
import { capitalize, join, number, pluralize, shortenDigests, signed } from "./text.js";

const statusLabel = ({ status }) => h("span", { class: `end verdict ${status}` }, status);
const listItem = (key, name, detail, result, ...extraChildren) => h("li", { key, class: "test running" }, h("span", null, name, detail && h("span", { class: "dim" }, ` ${detail}`)), result, extraChildren);

const tournamentItem = (tournament) => listItem(tournament.tournament_id,
  h("a", { href: `#tournament/${encodeURIComponent(tournament.tournament_id)}` }, tournament.tournament_id),
  join([tournament.config, `${tournament.format}, ${pluralize(tournament.players, "player")}`]),
  tournament.winner ? h("span", { class: "end" }, h("strong", null, shortenDigests(tournament.winner.split("@")[0])), " won") : statusLabel(tournament));

const playerName = (abTest, player) => abTest.names[player] ?? shortenDigests(player);

/** Return a link to an A/B test, labeled with its two players. */
export const abTestLink = (abTest) => h("a", { href: `#abtest/${encodeURIComponent(abTest.test_id)}` }, `${playerName(abTest, abTest.a)} against ${playerName(abTest, abTest.b)}`);

/** Describe the current result of an A/B test. */
export function describeAbTest(abTest) {
  if (!abTest.games) return `no games have finished yet (${number(abTest.target_games)} planned)`;
  const leader = abTest.elo_low > 0 ? abTest.a : abTest.elo_high < 0 ? abTest.b : "";
  const summary = abTest.winner && abTest.sprt?.method === "one-sided" ? `${abTest.winner === abTest.a ? "H1" : "H0"} accepted`
    : abTest.winner ? `${playerName(abTest, abTest.winner)} is stronger` : leader ? `${playerName(abTest, leader)} is ahead` : "inconclusive";
  return `${summary} after ${pluralize(abTest.games, "game")}: ${playerName(abTest, abTest.a)} is at ${signed(abTest.elo)} Elo (${signed(abTest.elo_low)} to ${signed(abTest.elo_high)})`;
}

function abTestItem(abTest) {
  return listItem(abTest.test_id, abTestLink(abTest), abTest.config, statusLabel(abTest),
    abTest.games > 0 && [
      intervalBar(abTest.elo_low, abTest.elo, abTest.elo_high),
      h("span", { class: "end dim" }, join([`${signed(abTest.elo)} Elo`, `${number(abTest.games)} of ${number(abTest.target_games)} games`])),
    ]);
}

function describeFitness({ best, estimate }) {
  if (estimate) return `fitness ${Number(estimate.fitness.toPrecision(4))} ± ${Number((estimate.high - estimate.fitness).toPrecision(2))}`;
  return best && `best single evaluation ${Number(best.fitness.toPrecision(4))}`;
}

const searchItem = (search) => listItem(search.search_id, search.search_id, describeFitness(search), statusLabel(search),
  h("progress", { value: search.generation, max: search.generations, "aria-label": `Generations of ${search.search_id}` }),
  h("span", { class: "end dim" }, `generation ${number(search.generation)} of ${number(search.generations)}`));

export function experimentsPanel() {
  const groups = [
    ["Tournaments", (store.tournaments?.tournaments ?? []).map(tournamentItem)],
    ["A/B tests", (store.abtests?.tests ?? []).map(abTestItem)],
    ["Parameter searches", (store.searches?.searches ?? []).map(searchItem)],
  ].filter(([, rows]) => rows.length);
  if (!groups.length) return null;
  return [h("h2", { id: "experiments-title" }, "Experiments"), groups.map(([title, rows]) => [h("h3", { key: title }, title), h("ul", { key: `${title}s` }, rows)])];
}

export async function abTestDialog(id, actionForm) {
  const abTest = await read(`abtest/status?test_id=${encodeURIComponent(id)}`);
  const running = abTest.status === "running";
  return {
    title: `${abTest.config}: ${playerName(abTest, abTest.a)} against ${playerName(abTest, abTest.b)}`,
    live: running,
    body: [
      h("p", { class: "lead" }, `${capitalize(describeAbTest(abTest))}.`),
      abTest.games > 0 && intervalBar(abTest.elo_low, abTest.elo, abTest.elo_high),
      h("p", { class: "dim" }, join([abTest.status, `${abTest.wins_a}–${abTest.draws}–${abTest.wins_b}`, `${number(abTest.games)} of ${abTest.fixed ? "" : "at most "}${number(abTest.target_games)} games`, abTest.verdict])),
      abTest.description && h("p", null, abTest.description),
      hasScope("submit") && running && actionForm("Cancel", (reason) => post("abtest/cancel", { test_id: id, reason }), { danger: true }),
    ],
  };
}
