// The table of tests. A `test` is a row of `GET /tests`, which `ringrift-node tests list` also shows.

import { h } from "./dom.js";
import { badge } from "./badges.js";
import { formatBounds, formatScore, llrBar, scoreBar } from "./elo_bars.js";
import { faultCounts } from "./reviews.js";
import { formatEloEstimate, formatEloInterval, intervalLabel, join, number, pluralize, shortenPlayerNames, signed } from "./text.js";
import { ago, scrollable } from "./widgets.js";

export const KIND_LABELS = { gating: "gating", regression: "regression", ab: "A/B" };

export const testAddress = ({ kind, test_id: id }) => `#${kind === "ab" ? "abtest" : "gating"}/${encodeURIComponent(id)}`;
export const testTitle = (test) => shortenPlayerNames([test.name_a, test.name_b]).join(" against ");
export const countGames = ({ wins, draws, losses }) => wins + draws + losses;

/** Describe the games of a test. It can exceed its limit, because it plays whole groups and counts jobs that were running. */
export const describeLength = (test) => (countGames(test) > test.max_games
  ? `${pluralize(countGames(test), "game")} (${number(test.max_games)} planned)`
  : `${number(countGames(test))} of ${test.sprt ? "at most " : ""}${pluralize(test.max_games, "game")}`);

export const resultBadge = ({ result, review }) => badge(result, review?.is_status_withdrawn ? `${result} (withdrawn)` : result, result === "abandoned" ? "bad" : undefined);

/** Return the summary of a test. The recorded reason of a cancellation repeats the result. */
export const summarize = ({ summary }) => summary.replace(/^cancelled(: |$)/, "");

/** Matches the usual names of the parameters that set the time control and the book. */
const MAIN_PARAM = /^(tc|st)$|time|book|nodes|depth|simulations|visits/;

/** List the parameters of a test. A long list is cut off, so those given for this test and the main ones come first. */
function conditionsLine({ params, overridden }) {
  const names = new Set([...overridden, ...Object.keys(params).filter((name) => MAIN_PARAM.test(name)), ...Object.keys(params)]);
  const text = join([...names].map((name) => `${name}=${params[name]}`));
  return h("span", { class: "dim one-line conditions", title: text }, text);
}

function eloCell(test) {
  if (!countGames(test)) return "–";
  return [formatEloEstimate(test), h("span", { class: "dim" }, join([formatEloInterval(test), test.confidence !== 0.95 && intervalLabel(test.confidence)]))];
}

/** The columns as [title, class, function that renders a cell]. On a phone, each row is a block and repeats the titles. */
const COLUMNS = [
  ["Test", "players", (test) => [
    h("a", { href: testAddress(test) }, h("strong", null, testTitle(test))), " ", h("span", { class: "tag" }, KIND_LABELS[test.kind]),
    h("span", { class: "dim", title: test.test_id }, test.name),
    test.description && h("span", { class: "dim one-line", title: test.description }, test.description),
    test.conditions && conditionsLine(test.conditions),
  ]],
  ["Verdict", "result", (test) => [resultBadge(test), h("span", { class: "dim" }, summarize(test)), test.review.notes.map((note) => h("span", { class: "dim caution" }, note))]],
  ["Won–drawn–lost", "score", (test) => [formatScore(test), scoreBar(test)]],
  ["Elo (95 % CI)", "number", eloCell],
  ["LLR", "sprt", (test) => (test.sprt ? [llrBar(test.sprt), h("span", { class: "dim" }, signed(test.sprt.llr, 2), h("span", { class: "long-form" }, ` ${formatBounds(test.sprt)}`))] : h("span", { class: "dim" }, "fixed length"))],
  ["Crashes", "number crashes", (test) => faultCounts(test.review.faults, "crashes")],
  ["Time losses", "number time-losses", (test) => faultCounts(test.review.faults, "time_losses")],
  ["Started", "number started", (test) => ago(test.started_at_ms)],
];

export const testTable = (tests, label = "Table of tests") => scrollable(label, h("table", { class: "test-table" },
  h("thead", null, h("tr", null, COLUMNS.map(([title, className]) => h("th", { scope: "col", class: className }, title)))),
  h("tbody", null, tests.map((test) => h("tr", { key: test.test_id }, COLUMNS.map(([title, className, cell]) => h("td", { class: className, "data-title": title }, cell(test))))))));

/** Render tests on the page of another view. `moreAddress` leads to the complete list. */
export const testsCard = (title, tests, moreAddress) => h("section", { key: "trials", id: "trials", class: "card" },
  h("h2", null, title, moreAddress && h("small", null, h("a", { href: moreAddress }, "All tests of this model"))), testTable(tests));
