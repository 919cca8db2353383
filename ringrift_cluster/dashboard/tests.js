// The Tests view, which lists the tests and tournaments that people started, and then the pipeline's routine checks.

import { h, table } from "./dom.js";
import { withParams } from "./address.js";
import { readModelRows } from "./model_widgets.js";
import { hasScope, readListCached } from "./polling.js";
import { testTable } from "./test_table.js";
import { join, number, shortenDigests } from "./text.js";
import { tournamentBadge, tournamentTitle } from "./tournament.js";
import { ALL, configNames, filterBar, scrollable, selectFilter } from "./widgets.js";

const ROWS_PER_PAGE = 20;
const RECENT_TOURNAMENTS = 5;
const RECENT_ROUTINE_CHECKS = 5;
const STARTERS = [ALL, ["user", "people"], ["pipeline", "the pipeline"]];
const KINDS = [ALL, ["gating", "gating tests"], ["regression", "regression tests"], ["ab", "A/B tests"], ["tournament", "tournaments"]];
const RESULTS = [ALL, "running", "passed", "failed", "inconclusive", "cancelled", "abandoned"];
/** The results that are also statuses of a tournament. */
const TOURNAMENT_RESULTS = ["", "running", "cancelled", "abandoned"];

function pageLinks(next, params) {
  const pageLink = (text, after) => h("a", { class: "button", href: withParams("#tests", { ...params, after }) }, text);
  return (params.after || next) && h("p", { class: "pager" }, params.after && pageLink("Newest", ""), next && pageLink("Older", next));
}

const tournamentTable = (tournaments) => scrollable("Table of tournaments", table(["Tournament", "Result", "Players", "Games per match"], tournaments.map((tournament) => [
  [h("a", { href: `#tournament/${encodeURIComponent(tournament.tournament_id)}` }, h("strong", null, tournamentTitle(tournament))), h("span", { class: "dim" }, tournament.tournament_id)],
  [tournamentBadge(tournament), h("span", { class: "dim" }, join([tournament.winner && `${shortenDigests(tournament.winner_name)} won`, tournament.reason.split("\n")[0]]))],
  number(tournament.players), number(tournament.games),
]), [2, 3]));

function tournamentsCard({ tournaments, next }, params) {
  const isOnlyList = params.kind === "tournament";
  if (!tournaments.length && !isOnlyList) return null;
  return h("section", { key: "tournaments", id: "tournaments", class: "card" },
    h("h2", null, "Tournaments", next && !isOnlyList && h("small", null, h("a", { href: withParams("#tests", { ...params, kind: "tournament" }) }, "All tournaments"))),
    tournaments.length ? tournamentTable(tournaments) : h("p", { class: "empty" }, "No tournaments match."),
    isOnlyList && pageLinks(next, params));
}

function peopleCard({ tests, next }, params) {
  const emptyText = Object.keys(params).length ? "No tests match." : "Nobody has started a test yet.";
  return h("section", { key: "tests", id: "test-list", class: "card" }, h("h2", null, "Started by people"),
    tests.length ? testTable(tests) : h("p", { class: "empty" }, emptyText), pageLinks(next, params));
}

function routineCard({ tests, next }, params) {
  const isOnlyList = params.started_by === "pipeline";
  if (!tests.length && !isOnlyList) return null;
  const allChecksLink = h("a", { href: withParams("#tests", { ...params, started_by: "pipeline" }) }, "All routine checks");
  return h("section", { key: "routine", id: "routine-checks", class: "card" },
    h("h2", null, "Routine checks", next && !isOnlyList && h("small", null, allChecksLink)),
    tests.length ? testTable(tests, "Table of routine checks") : h("p", { class: "empty" }, "No routine checks match."),
    isOnlyList && pageLinks(next, params));
}

const COLUMN_NOTES = "Results are those of the first player. Crashes and time losses are given for the first player, then for the opponent. A sequential test ends when its log-likelihood ratio (LLR) reaches a bound.";

export const tests = {
  title: "Tests",
  sources: () => [],
  async load(_, { config, kind, status: result = "", models, started_by: starter, after }) {
    const isOnlyTournaments = kind === "tournament";
    const isOnlyRoutine = starter === "pipeline";
    const hasTournaments = (isOnlyTournaments || !(kind || after || models || isOnlyRoutine)) && TOURNAMENT_RESULTS.includes(result);
    const hasRoutineChecks = !isOnlyTournaments && (isOnlyRoutine || !(starter || after));
    // Only the pipeline starts regression tests.
    const hasTestsOfPeople = !isOnlyTournaments && !isOnlyRoutine && (kind !== "regression" || !hasRoutineChecks);
    const readTests = (startedBy, limit) => readListCached("tests", { config, kind, result, models, started_by: startedBy, after, limit }, "tests", 9, 60);
    const [page, routinePage, tournaments, modelRows] = await Promise.all([
      hasTestsOfPeople && readTests("user", ROWS_PER_PAGE),
      hasRoutineChecks && readTests("pipeline", isOnlyRoutine ? ROWS_PER_PAGE : RECENT_ROUTINE_CHECKS),
      hasTournaments ? readListCached("tournament/list", { config, status: result, after, limit: isOnlyTournaments ? ROWS_PER_PAGE : RECENT_TOURNAMENTS }, "tournaments", 9, 60) : { tournaments: [] },
      readModelRows(models?.split(",") ?? []),
    ]);
    return { page, routinePage, tournaments, modelRows };
  },
  draw: (_, { page, routinePage, tournaments, modelRows }, params) => [
    h("header", { class: "view-header" }, h("h1", null, "Tests"),
      hasScope("submit") && h("a", { class: "button primary", href: params.config ? `#new-test/${encodeURIComponent(params.config)}` : "#new-test" }, "New test …")),
    filterBar(selectFilter("Config", "config", params, [ALL, ...configNames()]), selectFilter("Kind", "kind", params, KINDS), selectFilter("Verdict", "status", params, RESULTS),
      selectFilter("Started by", "started_by", params, STARTERS),
      params.models && selectFilter("Model", "models", params, [ALL, [params.models, modelRows.map((row) => `${row.config} ${row.name}`).join(" and ")]])),
    page && peopleCard(page, params),
    tournamentsCard(tournaments, params),
    routinePage && routineCard(routinePage, params),
    [page, routinePage].some((list) => list?.tests?.length) && h("p", { class: "more" }, COLUMN_NOTES),
  ],
};
