// The Tests view, which lists all gating matches and A/B tests, and the views of one test.

import { h, table } from "./dom.js";
import { post } from "./api.js";
import { withParams } from "./address.js";
import { GAMES_AXIS, chart, sprtBar } from "./chart.js";
import { conditionsSection } from "./conditions.js";
import { artifactButton } from "./download.js";
import { abTestTitle } from "./experiments.js";
import { gatingTitle, score } from "./gauntlets.js";
import { hasScope, readCached, toLocalTime } from "./polling.js";
import { describeBook, faultCounts, firstLine, nodesSection, reviewNotes, verdictLabel } from "./reviews.js";
import { UNBOUNDED_ELO, formatBytes, formatEloDifference, formatTime, intervalLabel, join, number, pluralize, shortenDigests, signed } from "./text.js";
import { ALL, ago, chartWidth, configNames, definitionList, filterBar, link, scrollable, selectFilter } from "./widgets.js";

const TESTS_PER_PAGE = 20;
const WORK_ITEMS_PER_PAGE = 20;
const GAME_KINDS = ["games", "records"];
// During an upgrade, a response can come from a node that sends no reviews.
const EMPTY_REVIEW = { reason: "", notes: [], nodes: [] };

const formatScore = (counts) => counts.map(number).join("–");
const formatLlr = ({ llr, lower, upper }) => `${signed(llr, 2)} (${signed(lower, 2)}, ${signed(upper, 2)})`;

/** Return the fields that the views show for a gating match, in the form that they share with an A/B test. */
const fromGatingMatch = (match, { readings, names, conditions, reviews }) => ({
  ...readings[match.spec.gauntlet], id: match.spec.gauntlet, kind: "gating", title: gatingTitle(match, names), config: match.spec.config, status: match.status,
  counts: score(match.tally), maxGames: match.spec.cap_games, sprt: readings[match.spec.gauntlet], review: reviews?.[match.spec.gauntlet] ?? EMPTY_REVIEW,
  description: firstLine(reviews?.[match.spec.gauntlet].reason ?? match.evidence?.note),
  players: [match.spec.candidate, match.spec.opponent], names, startedMs: match.started_at_ms, finishedMs: match.finished_at_ms, conditions: conditions?.[match.spec.gauntlet],
});

const fromAbTest = (abTest) => ({
  ...abTest, id: abTest.test_id, kind: "abtest", title: abTestTitle(abTest), counts: [abTest.wins_a, abTest.draws, abTest.wins_b], maxGames: abTest.target_games,
  players: [abTest.a, abTest.b], startedMs: abTest.started_at_ms, finishedMs: abTest.finished_at_ms, review: abTest.review ?? EMPTY_REVIEW,
});

const gameCount = (test) => test.counts.reduce((sum, count) => sum + count, 0);

const listedOutcome = (test) => test.status !== "running" && (test.verdict ?? test.description);

/** Render one page of tests. `cursor` is the parameter that selects the page. */
function testList(id, title, rows, next, cursor, params) {
  const pageLink = (text, after) => h("a", { class: "button", href: withParams("#tests", { ...params, [cursor]: after }) }, text);
  return h("section", { id, class: "part" }, h("h2", null, title),
    rows.length ? scrollable(`Table of ${title}`, table(["Test", "Status", "LLR (bounds)", "Won–drawn–lost", "Elo difference", "Crashes", "Time losses", "Started"], rows.map((test) => [
      [h("a", { href: `#${test.kind}/${encodeURIComponent(test.id)}` }, test.title), h("span", { class: "dim" }, join([test.config, test.kind === "abtest" && test.description])),
        [listedOutcome(test), ...test.review.notes].filter(Boolean).map((note) => h("span", { class: "dim" }, note))],
      verdictLabel(test), test.sprt ? [sprtBar(test.sprt), h("span", { class: "dim" }, formatLlr(test.sprt))] : "fixed length",
      formatScore(test.counts), gameCount(test) ? formatEloDifference(test) : "–",
      faultCounts(test.review.faults, "crashes"), faultCounts(test.review.faults, "time_losses"), ago(test.startedMs),
    ]), [5, 6, 7])) : h("p", { class: "empty" }, "No tests match."),
    (params[cursor] || next) && h("p", { class: "pager" }, params[cursor] && pageLink("Newest", ""), next && pageLink("Older", next)));
}

export const tests = {
  title: "Tests",
  sources: () => [],
  async load(_, { config, status, gating_after: gatingAfter, ab_after: abAfter }) {
    const readPage = (path, after) => readCached(withParams(path, { config, status, after, limit: TESTS_PER_PAGE }), 9, 60);
    const [gating, abTests] = await Promise.all([readPage("gauntlet/results", gatingAfter), readPage("abtest/list", abAfter)]);
    return { gating, abTests };
  },
  draw: (_, { gating, abTests }, params) => [
    h("h1", null, "Gating matches and A/B tests"),
    h("p", { class: "dim" }, "A sequential probability ratio test (SPRT) stops when its log-likelihood ratio (LLR) reaches a bound. Results are those of the first player. Crashes and time losses are given for the first player, then for the opponent."),
    filterBar(selectFilter("Config", "config", params, [ALL, ...configNames()]), selectFilter("Status", "status", params, [ALL, "running"])),
    testList("ab-tests", "A/B tests", abTests.tests.map(fromAbTest), abTests.next, "ab_after", params),
    testList("gating-matches", "Gating matches", gating.gauntlets.map((match) => fromGatingMatch(match, gating)), gating.next, "gating_after", params),
  ],
};

function historyCharts({ sprt, points }, test) {
  const options = { from: 0, to: Math.max(points.at(-1)?.games ?? 0, 1), width: chartWidth(document.documentElement.clientWidth > 900 ? 2 : 1), height: 240, xAxis: GAMES_AXIS };
  const llrPoints = points.length ? [{ x: 0, y: 0, mark: false }, ...points.map((point) => ({ x: point.games, y: point.llr }))] : [];
  // An interval that reaches the server's limit is unbounded, so it has no position on the axis.
  const eloPoints = points.filter((point) => point.elo_low > -UNBOUNDED_ELO && point.elo_high < UNBOUNDED_ELO)
    .map((point) => ({ x: point.games, y: point.elo, low: point.elo_low, high: point.elo_high, tooltip: formatEloDifference({ ...point, confidence: test.confidence }) }));
  return h("div", { class: "two part" },
    sprt && h("section", { id: "llr" }, h("h2", null, "Log-likelihood ratio"), chart([{ name: "LLR", points: llrPoints }], {
      ...options, label: "Log-likelihood ratio by number of games", format: (value) => Number(value.toFixed(2)), empty: "No games have finished yet",
      guides: [[sprt.upper, `H1 accepted at ${signed(sprt.upper, 2)}`], [sprt.lower, `H0 accepted at ${signed(sprt.lower, 2)}`]],
    })),
    h("section", { id: "elo" }, h("h2", null, "Elo difference", h("small", null, `the band is the ${intervalLabel(test.confidence)}`)),
      chart([{ name: "", points: eloPoints }], { ...options, label: "Elo difference by number of games", guides: [[0, ""]], empty: points.length ? "The interval is still unbounded" : "No games have finished yet" })));
}

function pairsSection(pairs) {
  const total = pairs.reduce((sum, count) => sum + count, 0);
  const noun = pairs.length === 5 ? "pair" : "group";
  return h("section", { id: "pairs" }, h("h2", null, total ? pluralize(total, `game ${noun}`) : "Game pairs"),
    total ? table([`Points in the ${noun}`, "Share", "Count"], pairs.map((count, halfPoints) => [
      halfPoints / 2, h("progress", { value: count, max: total, "aria-label": `Share with ${halfPoints / 2} points` }), number(count),
    ]), [2]) : h("p", { class: "empty" }, "Pair counts are available if all games were reported in pairs with the same opening."));
}

function gamesSection(test, { outputs, next }, params) {
  const pageLink = (text, after) => h("a", { class: "button", href: withParams(`#${test.kind}/${encodeURIComponent(test.id)}`, { after }) }, text);
  const actions = (file) => h("div", { class: "actions" },
    GAME_KINDS.includes(file.kind) && h("a", { class: "button", href: `#games/${encodeURIComponent(test.config)}/${file.digest}/1` }, "Replay"),
    artifactButton(file.digest, `${file.work_id}-${file.path.split("/").at(-1)}`, "Download"));
  return h("section", { id: "test-games" }, h("h2", null, "Games"),
    outputs.length ? table(["File", "Actions"], outputs.map((file) => [
      [link("work", file.work_id), h("span", { class: "dim" }, join([file.path, file.games && pluralize(file.games, "game"), formatBytes(file.size_bytes)]))], file.stored ? actions(file) : "deleted",
    ])) : h("p", { class: "empty" }, next || params.after ? "This page has no game files." : "The evaluation jobs of this test have not stored any game files."),
    h("p", { class: "pager" }, h("a", { href: withParams("#items", { test_id: test.id }) }, "Work items of this test"), params.after && pageLink("Newest", ""), next && pageLink("Older", next)));
}

function playerLink(player, names) {
  const [model, engine] = player.split("@");
  return /^[0-9a-f]{64}$/.test(model) ? [h("a", { href: `#model/${model}` }, names[player] ?? names[model] ?? shortenDigests(model)), engine && ` (${engine})`] : names[player] ?? player;
}

const describeHypotheses = ({ elo0, elo1, normalized, method, exact }) =>
  join([`H0: ${signed(elo0, 1)}, H1: ${signed(elo1, 1)} ${normalized ? "normalized Elo" : "Elo"}`, method, !exact && "normal approximation"]);

function drawTest(_, { test, history, files }, params) {
  const canCancel = test.status === "running" && hasScope(test.kind === "gating" ? "admin" : "submit");
  return [
    h("header", { class: "view-header" }, h("h1", null, `${test.config} ${test.title}: `, verdictLabel(test)),
      canCancel && h("a", { class: "button", href: `#cancel-test/${test.kind}/${encodeURIComponent(test.id)}` }, "Cancel …")),
    h("p", { class: "lead" }, join([test.description, test.verdict])),
    reviewNotes(test.review),
    h("div", { class: "two", id: "test-facts" },
      definitionList([
        ["Games", `${number(gameCount(test))} of ${test.sprt ? "at most " : ""}${number(test.maxGames)}`],
        ["Won–drawn–lost", formatScore(test.counts)],
        ["Crashes (first player / opponent)", faultCounts(test.review.faults, "crashes")],
        ["Time losses (first player / opponent)", faultCounts(test.review.faults, "time_losses")],
        ["Voided games", test.review.voided_games && number(test.review.voided_games)],
        ["Elo difference", gameCount(test) && formatEloDifference(test)],
        ["LLR (bounds)", history.sprt && formatLlr(history.sprt)],
        ["Hypotheses", history.sprt && describeHypotheses(history.sprt)],
      ]),
      definitionList([
        ["First player", playerLink(test.players[0], test.names)],
        ["Opponent", playerLink(test.players[1], test.names)],
        ["Book", test.review.book && describeBook(test.review.book)],
        ["Started", formatTime(toLocalTime(test.startedMs))],
        ["Finished", test.finishedMs && formatTime(toLocalTime(test.finishedMs))],
        ["Verdict withdrawn", test.review.withdrawn_at_ms && formatTime(toLocalTime(test.review.withdrawn_at_ms))],
        [test.kind === "gating" ? "Gating match" : "A/B test", test.id],
      ])),
    historyCharts(history, test),
    nodesSection(test.review),
    conditionsSection(test.conditions, "h2"),
    h("div", { class: "two part" }, pairsSection(history.pairs), gamesSection(test, files, params)),
  ];
}

/** Build the view of one kind of test. `readTest` and `readHistory` fetch a test by its ID. */
const testView = (readTest, readHistory) => ({
  parentView: "tests",
  sources: () => [],
  async load(id, { after }) {
    const [test, history] = await Promise.all([readTest(id), readHistory(id)]);
    const files = await readCached(withParams("outputs", { test_id: test.id, after, limit: WORK_ITEMS_PER_PAGE }), 30, 120);
    return { test, history, files };
  },
  draw: drawTest,
});

const readById = (path, field) => (id) => readCached(withParams(path, { [field]: id }), 9, 60);

export const abtest = testView(async (id) => fromAbTest(await readById("abtest/status", "test_id")(id)), readById("abtest/history", "test_id"));
export const gating = testView(async (id) => {
  const response = await readById("gauntlet/results", "gauntlet_id")(id);
  return fromGatingMatch(response.gauntlets[0], response);
}, readById("gauntlet/history", "gauntlet_id"));

export async function cancelTestDialog(address, actionForm) {
  const [, kind, id] = /^([^/]*)\/?(.*)$/s.exec(address);
  const cancel = async (reason) => {
    await (kind === "gating" ? post("gauntlet/cancel", { gauntlet_id: id, reason }) : post("abtest/cancel", { test_id: id, reason }));
    return `#${kind}/${encodeURIComponent(id)}`;
  };
  return {
    title: `Cancel ${id}`,
    body: [h("p", null, "The test's unfinished evaluations are cancelled. Games that were already recorded still count toward the ratings."), actionForm("Cancel test", cancel, { danger: true })],
  };
}
