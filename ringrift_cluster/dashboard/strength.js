// The home page: the headline, alerts, the rating and the pipeline of each config, utilization and cost.

import { h } from "./dom.js";
import { alertList, collectAlerts } from "./alerts.js";
import { toneIcon } from "./badges.js";
import { championHistory, progressHeading } from "./champions.js";
import { configCard, configTable, matchOnlyCard } from "./config_cards.js";
import { costPanel } from "./cost.js";
import { rangeButtons } from "./elo_chart.js";
import { chooseHeadline } from "./headline.js";
import { withJobLinks } from "./job_names.js";
import { allocationHeading, describeUtilization } from "./nodes.js";
import { PROBLEM_STATES, findProblem } from "./pipeline.js";
import { failedSources, store } from "./polling.js";
import { pluralize } from "./text.js";
import { configNames, link, loading } from "./widgets.js";

/** Up to this many configs all get a card. Of more configs, only the first `CARDS_BEFORE_TABLE` do. */
const MAX_CARDS = 6;
const CARDS_BEFORE_TABLE = 2;
/** A node that has not heard from the leader for this long shows an outdated state. */
const MAX_CONTACT_AGE_MS = 30_000;

/** Return the rows of the overview or, if it could not be loaded, the part of them that the status contains. */
function listRows() {
  const { overview, status } = store;
  return overview?.configs ?? configNames().map((config) => ({
    config, parent: status.branches[config]?.parent, state: "unknown", activity: "", stages: [], games: 0, promotions: 0, ...status.totals[config],
  }));
}

/** Return {row, history, branchRows} for each config that is trained, sorted by name. */
function listTrainedConfigs(rows) {
  const { status, champions } = store;
  const rowsByParent = Map.groupBy(rows, (row) => row.parent || "");
  const historyOf = ({ config }) => championHistory(config, champions && Object.hasOwn(champions.configs, config) ? champions.configs[config] : undefined, status.clock_ms);
  return (rowsByParent.get("") ?? []).filter((row) => !status.evaluation_only_configs.includes(row.config))
    .sort((a, b) => a.config.localeCompare(b.config, "en", { numeric: true }))
    .map((row) => ({ row, history: historyOf(row), branchRows: rowsByParent.get(row.config) ?? [] }));
}

/** Order configs for a long list: problems first, paused configs last. */
function rankByUrgency({ row, branchRows }) {
  const problem = [row, ...branchRows].map(findProblem).find(Boolean);
  return problem ? PROBLEM_STATES.indexOf(problem.state) : PROBLEM_STATES.length + Number(row.state === "paused");
}

function configSections(entries) {
  if (entries.length <= MAX_CARDS) {
    // Only a lasting failure moves a card, which keeps its color.
    const isFailing = (index) => findProblem(entries[index].row)?.state === "failing";
    return [...entries.keys()].sort((a, b) => isFailing(b) - isFailing(a)).map((index) => configCard(entries[index], index));
  }
  const ranked = entries.toSorted((a, b) => rankByUrgency(a) - rankByUrgency(b));
  return [ranked.slice(0, CARDS_BEFORE_TABLE).map(configCard), configTable(ranked.slice(CARDS_BEFORE_TABLE))];
}

function describeProgress(entries, rows) {
  if (!rows.length) return "No config exists yet";
  if (!entries.length) return "No config is being trained";
  return store.champions ? progressHeading(entries.map((entry) => entry.history)) : "The ratings could not be loaded";
}

function isStateStale() {
  const { status, error } = store;
  return Boolean(error) || !status.leader_id || (!status.is_leader && status.contact_age_ms > MAX_CONTACT_AGE_MS) || failedSources(["overview"]).length > 0;
}

const commandExample = (title, text, commands) => h("div", null, h("h3", null, title), h("p", { class: "dim" }, text), h("pre", { tabindex: 0 }, commands.join("\n")));

const welcomeCard = () => h("section", { key: "welcome", id: "welcome", class: "card" },
  h("h2", null, "Train your first game"),
  h("p", null, "A config is a game that is being trained. Its rating, its pipeline and its games will appear here."),
  h("div", { class: "two" },
    commandExample("Train a game without writing code", "This requires the OpenSpiel extra on the nodes.", ["ringrift-node train othello"]),
    commandExample("Or start from an example project", "Connect Four in a few short programs, which you can replace with your own.", ["ringrift-node init ~/connect-four", "ringrift-node train ~/connect-four"])),
  h("p", { class: "dim" }, "Then, to train on several machines, run ", h("code", null, "ringrift-node fleet create"), "."));

function utilizationPanel() {
  if (!store.nodes) return loading();
  const { rows, summary: { capacity, by_state: counts } } = store.nodes;
  if (!capacity.total) return [h("h2", null, allocationHeading(capacity)), h("p", { class: "dim" }, "To add a node, run ", h("code", null, "ringrift-node fleet install NAME=USER@HOST"))];
  const idleRows = rows.filter((row) => row.state === "idle" || row.state === "partly_idle");
  const otherIdleCount = (counts.idle ?? 0) + (counts.partly_idle ?? 0) - idleRows.length;
  const withoutName = (row) => row.reason.replace(`${row.node_id} `, "").replace(/^is /, "");
  return [
    h("h2", null, allocationHeading(capacity)),
    h("progress", { value: capacity.allocated, max: capacity.total, "aria-label": `Allocated ${capacity.unit}s` }),
    h("p", { class: "dim" }, describeUtilization(capacity)),
    h("ul", { class: "needs" }, [...Map.groupBy(idleRows, withoutName)].map(([reason, group]) => h("li", { key: reason },
      h("strong", null, group.map((row, index) => [index > 0 && ", ", link("node", row.node_id)])), ": ", withJobLinks(reason)))),
    otherIdleCount > 0 && h("p", null, h("a", { href: "#nodes?sort=idle&descending=true" }, `${pluralize(otherIdleCount, "more node has", "more nodes have")} unallocated capacity`)),
    counts.unschedulable > 0 && h("p", null, h("a", { href: "#nodes?state=unschedulable" }, `${pluralize(counts.unschedulable, "node is", "nodes are")} unschedulable`)),
  ];
}

export const strength = {
  title: "Overview",
  sources: () => ["overview", "champions", "costs"],
  draw() {
    if (!store.error && ["overview", "champions"].some((name) => !store[name] && !failedSources([name]).length)) return h("h1", null, "Loading…");
    const { status } = store;
    const rows = listRows();
    const entries = listTrainedConfigs(rows);
    const alerts = collectAlerts();
    const { title, notes, tone } = chooseHeadline({
      rows, progress: describeProgress(entries, rows), isStale: isStateStale(), isClusterPaused: status.paused, alertCount: alerts.length - Number(status.paused),
    });
    const hasRatings = entries.some(({ history }) => history.champion);
    return [
      h("header", { key: "headline", id: "headline", class: "view-header", "data-tone": tone },
        h("div", null, h("h1", null, tone && toneIcon(tone), title), h("p", { class: "dim" }, notes.map((note) => `${note}. `))),
        hasRatings && rangeButtons()),
      alerts.length > 0 && h("section", { key: "alerts", id: "needs", class: "card", "aria-label": pluralize(alerts.length, "alert") }, alertList(alerts)),
      !rows.length && !isStateStale() && welcomeCard(),
      configSections(entries),
      hasRatings && h("p", { key: "note", class: "dim" }, "Each step of a curve is a change of champion. The band and ± show the 95 % confidence interval."),
      matchOnlyCard(rows.filter((row) => status.evaluation_only_configs.includes(row.config))),
      h("div", { key: "resources", class: "two" },
        h("section", { id: "at-work", class: "card" }, utilizationPanel()),
        h("section", { id: "cost", class: "card" }, costPanel())),
    ];
  },
};
