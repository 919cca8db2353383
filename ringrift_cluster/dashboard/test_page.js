// The view of one gating test, regression test or A/B test, and the dialog that cancels a test.

import { h, table, withInlineCode } from "./dom.js";
import { post, read, recordPath } from "./api.js";
import { withParams } from "./address.js";
import { GAMES_AXIS } from "./axes.js";
import { cardWidth } from "./cards.js";
import { chart } from "./chart.js";
import { conditionsSection } from "./conditions.js";
import { artifactButton } from "./download.js";
import { formatScore, keyFigures, llrBar, scoreBar } from "./elo_bars.js";
import { workLink } from "./job_names.js";
import { breadcrumbs, compareAddress, modelLink } from "./model_widgets.js";
import { hasScope, readCached, toLocalTime } from "./polling.js";
import { describeBook, faultCounts, nodesSection, reviewNotes } from "./reviews.js";
import { KIND_LABELS, countGames, describeLength, resultBadge, summarize, testAddress, testTitle } from "./test_table.js";
import { capitalize, capitalizeMessage, formatBytes, formatCounts, formatEloDifference, formatEloEstimate, formatEloInterval, formatTime, intervalLabel, isFiniteElo, join, number, pluralize, shortenDigests, signed } from "./text.js";
import { definitionList } from "./widgets.js";

const WORK_ITEMS_PER_PAGE = 20;
const GAME_KINDS = ["games", "records"];

function historyCharts({ sprt, points }, test) {
  if (!points.length) return null;
  const options = { from: 0, to: Math.max(points.at(-1).games, 1), width: cardWidth(sprt && innerWidth > 900 ? 2 : 1), height: 240, xAxis: GAMES_AXIS };
  const llrPoints = [{ x: 0, y: 0, mark: false }, ...points.map((point) => ({ x: point.games, y: point.llr }))];
  const [upperLabel, lowerLabel] = sprt?.method === "two-sided" ? ["one player is stronger", "neither is stronger"] : ["passes", "fails"];
  const toBound = (elo) => (isFiniteElo(elo) ? elo : elo * Infinity);
  const eloPoints = points.filter((point) => isFiniteElo(point.elo))
    .map((point) => ({ x: point.games, y: point.elo, low: toBound(point.elo_low), high: toBound(point.elo_high), tooltip: formatEloDifference({ ...point, confidence: test.confidence }) }));
  return h("div", { key: "charts", class: sprt ? "card-pair" : null },
    sprt && h("section", { id: "llr", class: "card" }, h("h2", null, "Log-likelihood ratio"), chart([{ name: "LLR", points: llrPoints }], {
      ...options, label: "Log-likelihood ratio by number of games", format: (value) => signed(value, 2), formatTick: null,
      guides: [[sprt.upper, `${upperLabel} at ${signed(sprt.upper, 2)}`], [sprt.lower, `${lowerLabel} at ${signed(sprt.lower, 2)}`]],
    })),
    h("section", { id: "elo", class: "card" }, h("h2", null, "Elo difference", h("small", null, `the band is the ${intervalLabel(test.confidence)}`)),
      chart([{ name: "", points: eloPoints }], { ...options, label: "Elo difference by number of games", guides: [[0, ""]], empty: "One player has won every game" })));
}

function pairsSection(pairs) {
  const total = pairs.reduce((sum, count) => sum + count, 0);
  const noun = pairs.length === 5 ? "pair" : "group";
  return h("section", { id: "pairs", class: "card" }, h("h2", null, total ? pluralize(total, `game ${noun}`) : "Game pairs"),
    total ? table([`Points in the ${noun}`, "Share", "Count"], pairs.map((count, halfPoints) => [
      halfPoints / 2, h("progress", { value: count, max: total, "aria-label": `Share with ${halfPoints / 2} points` }), number(count),
    ]), [2]) : h("p", { class: "empty" }, "Pair counts are available if all games were reported in pairs with the same opening."));
}

function gamesSection(test, { outputs, next }, params) {
  const pageLink = (text, after) => h("a", { class: "button", href: withParams(testAddress(test), { after }) }, text);
  const actions = (file) => h("div", { class: "actions" },
    GAME_KINDS.includes(file.kind) && h("a", { class: "button", href: `#games/${encodeURIComponent(test.config)}/${file.digest}/1` }, "Replay"),
    artifactButton(file.digest, `${file.work_id}-${file.path.split("/").at(-1)}`, "Download"));
  return h("section", { id: "test-games", class: "card" }, h("h2", null, "Games"),
    outputs.length ? table(["File", "Actions"], outputs.map((file) => [
      [workLink(file.work_id), h("span", { class: "dim" }, join([file.path, file.games && pluralize(file.games, "game"), formatBytes(file.size_bytes)]))], file.stored ? actions(file) : "deleted",
    ])) : h("p", { class: "empty" }, next || params.after ? "This page has no game files." : "The evaluation jobs of this test have not stored any game files."),
    h("p", { class: "pager" }, h("a", { href: withParams("#items", { test_id: test.test_id }) }, "Work items of this test"), params.after && pageLink("Newest", ""), next && pageLink("Older", next)));
}

const modelOf = (player) => /^([0-9a-f]{64})(?:@|$)/.exec(player)?.[1];
const playerLink = (player, name) => (modelOf(player) ? modelLink(modelOf(player), shortenDigests(name)) : shortenDigests(name));

const describeHypotheses = ({ elo0, elo1, normalized, method, exact }) =>
  join([`${method} SPRT of ${elo0} against ${elo1} ${normalized ? "normalized" : "logistic"} Elo`.replace(/ -/g, " −"), !exact && "normal approximation"]);

function verdictCard(test) {
  const { sprt, review } = test;
  const faultFigure = (label, kind) => (review.faults ? [label, faultCounts(review.faults, kind), "first player / opponent"] : [label, "–", review.has_expired ? "expired" : "not reported"]);
  return h("section", { id: "verdict", class: "card", "aria-label": "Verdict" },
    h("p", { class: "lead" }, test.result === "cancelled" ? summarize(test) || "Cancelled" : capitalizeMessage(summarize(test) || test.result), test.progress && h("span", { class: "dim" }, withInlineCode(shortenDigests(test.progress)))),
    reviewNotes(review),
    keyFigures([
      ["Won–drawn–lost", formatScore(test), [scoreBar(test), describeLength(test)]],
      ["Elo difference", countGames(test) ? formatEloEstimate(test) : "–", countGames(test) > 0 && `${intervalLabel(test.confidence)}: ${formatEloInterval(test)}`],
      sprt && ["Log-likelihood ratio", signed(sprt.llr, 2), [llrBar(sprt), `bounds ${signed(sprt.lower, 2)}, ${signed(sprt.upper, 2)}`]],
      faultFigure("Crashes", "crashes"),
      faultFigure("Time losses", "time_losses"),
    ]));
}

function factsCard(test, counts) {
  const { review } = test;
  const otherCounts = Object.fromEntries(Object.entries(counts).filter(([name]) => !Object.hasOwn(review.faults ?? {}, name)));
  const time = (atMs) => atMs && formatTime(toLocalTime(atMs));
  return h("section", { id: "test-facts", class: "card" }, h("h2", null, capitalize(`${KIND_LABELS[test.kind]} test`)), definitionList([
    ["Name", test.name],
    ["ID", h("code", null, test.test_id)],
    ["Description", test.description],
    ["First player", playerLink(test.a, test.name_a)],
    ["Opponent", playerLink(test.b, test.name_b)],
    ["Stopping rule", test.sprt ? describeHypotheses(test.sprt) : `fixed length of ${pluralize(test.max_games, "game")}`],
    ["Book", review.book && describeBook(review.book)],
    ["Voided games", review.voided_games && number(review.voided_games)],
    ["Other counts", formatCounts(otherCounts)],
    ["Started", time(test.started_at_ms)],
    ["Finished", time(test.finished_at_ms)],
    ["Verdict withdrawn", time(review.withdrawn_at_ms)],
  ]));
}

export const testPage = {
  parentView: "tests",
  sources: () => [],
  async load(name, { after }) {
    const test = await readCached(recordPath("tests", name), 9, 60);
    const isAbTest = test.kind === "ab";
    const query = isAbTest ? { test_id: test.test_id } : { gauntlet_id: test.test_id };
    const [history, files, status] = await Promise.all([
      readCached(withParams(isAbTest ? "abtest/history" : "gauntlet/history", query), 9, 60),
      readCached(withParams("outputs", { test_id: test.test_id, after, limit: WORK_ITEMS_PER_PAGE }), 30, 120),
      isAbTest && readCached(withParams("abtest/status", query), 30, 120),
    ]);
    return { test, history, files, counts: status.counts ?? {} };
  },
  draw(_, { test, history, files, counts }, params) {
    const [modelA, modelB] = [test.a, test.b].map(modelOf);
    const canCancel = test.result === "running" && hasScope(test.kind === "ab" ? "submit" : "admin");
    return [
      breadcrumbs([["#tests", "Tests"], [withParams("#tests", { config: test.config }), test.config]]),
      h("header", { class: "view-header" }, h("h1", null, `${testTitle(test)} `, resultBadge(test)),
        h("div", { class: "actions" },
          modelA && modelB && modelA !== modelB && h("a", { class: "button", href: compareAddress(test.config, modelA, modelB) }, "Compare models"),
          canCancel && h("a", { class: "button danger", href: `#cancel-test/${testAddress(test).slice(1)}` }, "Cancel test …"))),
      verdictCard(test),
      historyCharts(history, test),
      h("div", { key: "facts", class: "card-pair" }, factsCard(test, counts), conditionsSection(test.conditions, "h2", "card")),
      nodesSection(test.review),
      h("div", { key: "games", class: "card-pair" }, pairsSection(history.pairs), gamesSection(test, files, params)),
    ];
  },
};

/** Describe the work items that cancelling a test or a tournament ends. */
export async function describeUnfinishedWork(id) {
  const countItems = async (status) => (await readCached(withParams("search/work", { test_id: id, status, limit: 1 }), 9)).total;
  const [running, queued] = await Promise.all(["claimed,running", "pending"].map(countItems));
  const effects = [running && `stops ${pluralize(running, "running job")}`, queued && `removes ${pluralize(queued, "queued work item")}`].filter(Boolean);
  return effects.length ? `This ${effects.join(" and ")}.` : "No further games are played.";
}

const CONSEQUENCES = {
  gating: "The model is neither promoted nor rejected. A candidate is tested against the champion again later.",
  regression: "The champion stays in place.",
};

export async function cancelTestDialog(address, actionForm) {
  const test = await read(`${recordPath("tests", address.slice(address.indexOf("/") + 1))}?progress=false`);
  const { test_id: id, kind } = test;
  if (test.result !== "running") return { title: `${test.name} has already ended`, body: [h("p", null, resultBadge(test), " ", summarize(test))] };
  const cancel = async (reason) => {
    await (kind === "ab" ? post("abtest/cancel", { test_id: id, reason }) : post("gauntlet/cancel", { gauntlet_id: id, reason }));
    return testAddress(test);
  };
  return {
    title: `Cancel the ${KIND_LABELS[kind]} test of ${testTitle(test)}`,
    body: [
      h("p", { class: "lead" }, await describeUnfinishedWork(id), ` The test ${test.name} ends without a verdict after ${pluralize(countGames(test), "game")}, and cannot be resumed. Recorded games still count toward the ratings.`),
      CONSEQUENCES[kind] && h("p", null, CONSEQUENCES[kind]),
      actionForm("Cancel test", cancel, { scope: kind === "ab" ? "submit" : "admin", danger: true }),
    ],
  };
}
