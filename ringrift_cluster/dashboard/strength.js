// The Strength view, which is the home page: champion ratings, alerts, utilization, cost and running gating matches.

import { h, table, withInlineCode } from "./dom.js";
import { chart, chartWithLegend, sprtBar } from "./chart.js";
import { championHistories, describePeriod, progressHeading } from "./champions.js";
import { branchesAddress, branchesLink, groupByGame, isGame } from "./branch_groups.js";
import { describeMatch, matchPlayers } from "./gauntlets.js";
import { clusterUsage, idleNodes } from "./machines.js";
import { alertList, collectAlerts } from "./alerts.js";
import { store, toLocalTime } from "./polling.js";
import { capitalize, formatDuration, formatMoney, number, pluralize, shortenDigests, signed, spellNumber } from "./text.js";

const DAY_MS = 86_400_000;
const RANGES = [["1 day", DAY_MS], ["7 days", 7 * DAY_MS], ["all", Infinity]];
// With more games than this, each game gets its own small chart.
const MAX_LINES = 6;
const MAX_IDLE_NODES = 3;
let selectedRange = 1;

const selectRange = (index) => () => { selectedRange = index; dispatchEvent(new Event("draw")); };

/** Build the chart line of one config's champion ratings, with a step at each promotion. */
export function championLine(history, kind) {
  const points = history.steps.map((model) => ({
    x: toLocalTime(model.promoted_at_ms), y: model.elo, error: 2 * model.stderr, tooltip: `${number(model.elo)} ± ${number(2 * model.stderr)} (g${model.generation})`,
  }));
  const gain = history.gain ? `${signed(history.gain)} ${describePeriod([history], store.status.clock_ms)}` : "no new champion since yesterday";
  return {
    name: history.name, kind, points, stepped: true, href: `#config/${encodeURIComponent(history.name)}`,
    now: history.champion ? `${number(history.champion.elo)} ± ${number(2 * history.champion.stderr)}` : "",
    note: history.champion ? (history.steps.length > 1 ? gain : "first model") : "no rated model",
  };
}

/** Show the state of the training and evaluation stages, which explains why there is no rating yet. */
function pipelineProgress() {
  const stages = (store.pipeline?.configs ?? []).filter(({ config }) => isGame(config, store.status.branches)).flatMap(({ config, stages: configStages }) =>
    configStages.filter((stage) => stage.stage === "evaluation" || stage.stage === "training").map((stage) => `${config} ${stage.stage}: ${stage.state}`));
  return stages.length ? h("p", { class: "dim" }, withInlineCode(shortenDigests(stages.slice(0, 4).join(". ")))) : null;
}

/** Draw all lines in one chart, or one small chart per line if there are more than MAX_LINES. */
export function strengthChart(lines, label) {
  const now = Date.now();
  const earliestMs = Math.min(now - 60_000, ...lines.flatMap((line) => line.points.slice(0, 1).map((point) => point.x)));
  const from = Math.max(earliestMs, now - RANGES[selectedRange][1]);
  const width = Math.min(document.documentElement.clientWidth - 40, 1200);
  const commonOptions = { from, to: now, unit: "Elo", label };
  if (lines.length <= MAX_LINES) {
    return chartWithLegend(lines, { ...commonOptions, width, height: Math.max(width < 500 ? 240 : 320, 34 * lines.length + 60), empty: "Ratings appear after the first evaluation" });
  }
  const values = lines.flatMap((line) => line.points.flatMap((point) => [point.y - point.error, point.y + point.error]));
  const columns = Math.max(Math.floor(width / 300), 1);
  return h("div", { class: "small-charts" }, lines.map((line) => h("section", { key: line.name },
    h("h3", null, h("a", { href: line.href }, line.name), ` ${line.now} `, h("small", null, line.note)),
    chart([line], { ...commonOptions, width: Math.floor((width - 20 * (columns - 1)) / columns), height: 150, low: Math.min(...values), high: Math.max(...values), empty: "No rated model" }))));
}

/** Render the buttons that select the time range of the charts. */
export const rangeButtons = () => h("p", { class: "choices", role: "group", "aria-label": "Time range" }, RANGES.map(([title], index) =>
  h("button", { "aria-pressed": String(index === selectedRange), onclick: selectRange(index) }, title)));

/** Render links to the experiment branches of each game that has any. */
function branchLinks(histories) {
  const links = histories.map((history) => branchesLink(history.name, store.status.branches, history.name)).filter(Boolean);
  if (links.length > MAX_LINES) return h("p", { class: "dim" }, h("a", { href: "#branches" }, `${number(links.length)} games have branches`));
  return links.length > 0 && h("p", { class: "dim" }, links.map((link, index) => [index > 0 && " · ", link]));
}

function utilizationPanel() {
  const { busy, total, unreachable, unit } = clusterUsage();
  if (!total) return [h("h2", null, "No nodes accept jobs"), h("p", { class: "dim" }, "To add a node, run ", h("code", null, "ringrift-node fleet install NAME=USER@HOST"))];
  const idle = idleNodes();
  const listedNodes = idle.slice(0, MAX_IDLE_NODES);
  return [
    h("h2", null, `${number(busy)} of ${pluralize(total, unit)} in use`),
    h("progress", { value: busy, max: total, "aria-label": `${unit}s in use` }),
    unreachable > 0 && h("p", { class: "dim" }, `${pluralize(unreachable, unit)} on unreachable nodes`),
    h("ul", { class: "needs" }, [...Map.groupBy(listedNodes, ({ why }) => why)].map(([why, nodes]) => h("li", { key: why },
      nodes.map(({ name }, index) => [index > 0 && ", ", h("a", { href: `#node/${encodeURIComponent(name)}` }, h("strong", null, name))]),
      " ", withInlineCode(shortenDigests(nodes.length > 1 ? why.replace(/^is /, "are ").replace(/^has /, "have ") : why))))),
    idle.length > listedNodes.length && h("p", null, h("a", { href: "#machines" }, `${pluralize(idle.length - listedNodes.length, "more node has", "more nodes have")} unused capacity`)),
  ];
}

function costPanel() {
  const { costs } = store;
  if (!costs) return null;
  const byConfig = groupByGame(costs.rows, store.status.branches).map(({ game, branches, rows }) => {
    const sum = (field) => rows.reduce((total, row) => total + row.cost[field], 0);
    const name = branches ? h("a", { href: branchesAddress(game) }, `branches of ${game}`) : game || "other work";
    return { name, elo: branches ? undefined : costs.elo[game], cents: sum("cent_ms") / 3_600_000, time: sum("machine_ms"), priced: sum("unpriced_ms") < sum("machine_ms") };
  });
  const { total, hours } = costs;
  const hasPrices = total.unpriced_ms < total.machine_ms;
  const hasEloChanges = byConfig.some((row) => row.elo);
  const period = hours >= 24 ? "24 hours" : pluralize(hours, "hour");
  return [
    h("h2", null, hasPrices ? `Cost in the last ${period}: ${formatMoney(total.cent_ms / 3_600_000)}` : `Machine time in the last ${period}: ${formatDuration(total.machine_ms)}`),
    table(["", "Time", ...(hasPrices ? ["Cost"] : []), ...(hasEloChanges ? ["Elo"] : []), ...(hasEloChanges && hasPrices ? ["Cost per Elo"] : [])], byConfig.slice(0, 8).map((row) => [
      row.name, formatDuration(row.time), ...(hasPrices ? [row.priced ? formatMoney(row.cents) : "–"] : []), ...(hasEloChanges ? [row.elo ? signed(row.elo) : "–"] : []),
      ...(hasEloChanges && hasPrices ? [row.cents && row.elo > 0 ? formatMoney(row.cents / row.elo) : "–"] : []),
    ]), [1, 2, 3, 4]),
    total.unpriced_ms > 0 && h("p", { class: "dim" }, hasPrices ? `The cost excludes ${formatDuration(total.unpriced_ms)} on machines without a price. ` : "No machine has a price. ", "To set an hourly price, run ",
      h("code", null, "ringrift-node settings change machine/NAME cents=N")),
  ];
}

function gatingPanel() {
  const matches = store.tests?.gauntlets ?? [];
  return [
    h("h2", null, matches.length ? `${capitalize(spellNumber(matches.length))} gating ${matches.length === 1 ? "match is" : "matches are"} running` : "No gating matches are running"),
    h("ul", { class: "running-tests" }, matches.map((match) => {
      const reading = store.tests.readings[match.spec.gauntlet];
      return h("li", { key: match.spec.gauntlet }, h("p", null, matchPlayers(match, store.tests.names)), sprtBar(reading), h("p", { class: "dim" }, describeMatch(match, reading)));
    })),
  ];
}

export const strength = {
  title: "Strength",
  sources: () => ["champions", "jobs", "tests", "costs", ...(store.champions && !Object.values(store.champions.configs).flat().length ? ["pipeline"] : [])],
  idleNodesToExplain: () => idleNodes().filter((node) => node.schedulable).slice(0, MAX_IDLE_NODES).map((node) => node.name),
  draw() {
    const { status, champions } = store;
    if (!champions) return h("h1", null, "Loading…");
    const histories = championHistories(champions.configs, status.clock_ms).filter((history) => isGame(history.name, status.branches) && (history.steps.length || status.totals[history.name]));
    const alerts = collectAlerts();
    const lines = histories.map(championLine);
    return [
      h("header", { class: "view-header" }, h("h1", null, progressHeading(histories, status.clock_ms)), rangeButtons()),
      h("p", { class: "dim" }, "Elo rating of each game's champion. Each step is a promotion, and the band is the 95 % confidence interval."),
      branchLinks(histories),
      strengthChart(lines, progressHeading(histories, status.clock_ms)),
      !lines.some((line) => line.points.length) && pipelineProgress(),
      h("div", { class: "three" },
        h("section", { id: "needs" }, h("h2", null, alerts.length ? pluralize(alerts.length, "alert") : "No alerts"), alertList(alerts)),
        h("section", { id: "at-work" }, utilizationPanel()),
        h("section", { id: "cost" }, costPanel())),
      h("section", { id: "tests" }, gatingPanel()),
    ];
  },
};
