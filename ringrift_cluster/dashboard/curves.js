// The Curves view, which compares training curves across generations and experiment branches, and the smaller set of
// curves in the view of a config.

import { h } from "./dom.js";
import { setParams, withParams } from "./address.js";
import { isGame, parentGame } from "./branch_groups.js";
import { cardWidth } from "./cards.js";
import { STEP_AXIS } from "./axes.js";
import { chart, legendList, legendMarker } from "./chart.js";
import { accumulateSteps, allCurves, curvePoints, hasCurves, isBaselineMetric, pairMetrics, readRuns, smooth } from "./losses.js";
import { store } from "./polling.js";
import { join, pluralize } from "./text.js";
import { chartWidth, configNames, filterBar, inputFilter, selectFilter } from "./widgets.js";

const RUN_LIMITS = ["10", "1", "5", "25", "100"];
const SMOOTHING_WEIGHTS = [["", "none"], "0.6", "0.9", "0.99"];
const MAX_CONFIGS = 6;
const MAX_LEGEND_ENTRIES = 18;
/** Further charts of a job are behind a disclosure, so that its log stays within reach. */
const MAX_JOB_CHARTS = 8;
let showsAllJobCharts = false;

const format = (value) => Number(value.toPrecision(3));
const metricTitle = (name) => name.replaceAll("_", " ");
/** Return the names of the curves in some responses: losses first, and per-layer statistics last. */
const metricNames = (responses) => ["losses", "scalars"].flatMap((group) => [...new Set(responses.flatMap((response) => Object.keys(response[group] ?? {})))]
  .sort((a, b) => /\d/.test(a) - /\d/.test(b) || a.localeCompare(b, "en", { numeric: true })));
const omissionNote = (response) => response?.omitted && h("p", { class: "dim omitted" }, `${response.run}: ${response.omitted}`);

/** Return the configs to compare. Default: the first config that has been trained, and its branches. */
function selectedConfigs({ configs }) {
  if (configs) return configs.split(",").filter(Boolean).slice(0, MAX_CONFIGS);
  const { totals, branches } = store.status;
  const games = configNames().filter((name) => isGame(name, branches));
  return withBranches(games.find((name) => totals[name].training_jobs) ?? games[0]);
}

const withBranches = (game) => configNames().filter((name) => parentGame(name, store.status.branches) === game).slice(0, MAX_CONFIGS);

/** Return one line per run, each starting at its own first step. */
const linesByRun = (histories, metric, weight) => histories.flatMap(({ config, runs }) => runs.filter(hasCurves).reverse().map((run) => ({
  name: histories.length > 1 ? `${config} ${run.response.run}` : run.response.run, href: `#job/${encodeURIComponent(run.job.job)}`,
  segments: [allCurves(run.response)[metric]].filter(Boolean).map((curve) => curvePoints(curve)),
}))).map((line, kind) => toChartLine({ ...line, kind }, weight));

/** Return one line per config, with its runs end to end. A branch starts where its parent was at that time. */
function linesByConfig(histories, metric, weight) {
  const layouts = new Map();
  const { branches } = store.status;
  for (const { config, runs, hasEarlierRuns } of histories.toSorted((a, b) => isGame(b.config, branches) - isGame(a.config, branches))) {
    const parentLayout = hasEarlierRuns ? [] : layouts.get(parentGame(config, branches)) ?? [];
    const start = parentLayout.findLast(({ run }) => run.job.granted_at_ms + run.job.duration_ms <= runs[0]?.job.granted_at_ms)?.end ?? 0;
    layouts.set(config, accumulateSteps(runs.filter(hasCurves), start));
  }
  return histories.map(({ config }, kind) => toChartLine({
    name: config, kind, href: `#config/${encodeURIComponent(config)}`,
    segments: layouts.get(config).filter(({ run }) => allCurves(run.response)[metric]).map(({ run, offset }) => curvePoints(allCurves(run.response)[metric], offset).map((point) => ({ ...point, run: run.response.run }))),
  }, weight));
}

/** Join a line's segments, smoothing each run separately. `raw` keeps the unsmoothed points. */
function toChartLine({ segments, ...line }, weight) {
  const points = segments.flatMap((segment) => smooth(segment, weight)).map((point) => ({ ...point, tooltip: point.run && `${format(point.y)} (${point.run})` }));
  return { ...line, points, raw: weight > 0 && segments.flat(), until: points.at(-1)?.x };
}

/** Give a line the look of a validation loss. A run often has a single validation value, which needs a marker. */
export const asValidationLine = (line) => ({
  ...line, name: join([line.name, "validation"]), dashed: true, points: line.points.map((point) => ({ ...point, hollow: true })),
});

export const validationLegend = () => h("ul", { class: "key-list line-styles dim" }, h("li", null, legendMarker(0), "training"), h("li", null, legendMarker(0, true), "validation"));

/** Draw the charts that `pairMetrics` returns, and a legend that they share. `linesOf` returns the lines of a metric. */
function metricCharts(pairs, linesOf, { from = 0, to, log, height, minWidth }) {
  const columns = Math.max(Math.min(Math.floor(chartWidth() / minWidth), pairs.length), 1);
  const legendLines = linesOf(pairs[0].training).filter((line) => line.name);
  return [
    h("div", { class: `curve-charts columns-${columns}` }, pairs.map(({ title, training, validation }) => {
      const trainingLines = linesOf(training);
      const validationLines = validation ? linesOf(validation).map(asValidationLine) : [];
      const lines = [...trainingLines, ...validationLines];
      const lastStep = lines.reduce((last, line) => Math.max(last, line.until ?? 0), from + 1);
      const [lastValue, lastValidationValue] = [trainingLines, validationLines].map(([line]) => line?.points.at(-1)?.y);
      return h("section", { key: training, class: "card", "data-metric": title },
        h("h3", null, metricTitle(title), lastValue !== undefined && [` ${format(lastValue)} `,
          h("small", null, join([trainingLines[0].raw && "smoothed", lastValidationValue !== undefined && `validation ${format(lastValidationValue)}`, trainingLines.length > 1 && trainingLines[0].name]))]),
        chart(lines.toReversed(), { label: `${metricTitle(title)} by step`, from, to: to > from ? to : lastStep, log, width: cardWidth(columns), height, format, formatTick: null, xAxis: STEP_AXIS, empty: "No values in this range" }));
    })),
    h("div", { class: "legends" }, legendList(legendLines.slice(0, MAX_LEGEND_ENTRIES)), pairs.some((pair) => pair.validation) && validationLegend()),
    legendLines.length > MAX_LEGEND_ENTRIES && h("p", { class: "dim" }, `${pluralize(legendLines.length - MAX_LEGEND_ENTRIES, "earlier run repeats", "earlier runs repeat")} these line styles.`),
  ];
}

/** Return the charts for a run's curves, without those that have too few values to form a curve. */
function pairCurvesOfRun(response) {
  const curvesByName = allCurves(response);
  const maxPointCount = Math.max(...Object.values(curvesByName).map(({ steps }) => steps.length));
  return pairMetrics(metricNames([response]).filter((name) => !isBaselineMetric(name))).filter(({ training }) => maxPointCount < 3 || curvesByName[training].steps.length > 2);
}

/** Render the curves of one job, from a response of `GET /jobs/{job}/losses`. */
export function jobCurves(response) {
  const pairs = pairCurvesOfRun(response);
  const drawCharts = (shownPairs) => metricCharts(shownPairs, (metric) => [toChartLine({ name: "", kind: 0, segments: [curvePoints(allCurves(response)[metric])] }, 0)], { height: 190, minWidth: 290 });
  const furtherPairs = pairs.slice(MAX_JOB_CHARTS);
  return pairs.length > 0 && h("section", { key: "losses", id: "losses" }, h("h2", null, "Training curves"), omissionNote(response),
    drawCharts(pairs.slice(0, MAX_JOB_CHARTS)),
    furtherPairs.length > 0 && h("details", { open: showsAllJobCharts, ontoggle: ({ target }) => { showsAllJobCharts = target.open; } }, h("summary", null, pluralize(furtherPairs.length, "more chart")), drawCharts(furtherPairs)));
}

/** Say how many runs are still loading or unavailable. */
function describeMissingRuns(runs) {
  const [loadingCount, failedCount] = [false, true].map((hasFailed) => runs.filter((run) => !run.response && Boolean(run.hasFailed) === hasFailed).length);
  return join([loadingCount && `Loading ${pluralize(loadingCount, "run")}…`, failedCount && `The curves of ${pluralize(failedCount, "run")} are unavailable, because they have expired or no reachable node has them.`]);
}

/** Render the losses of a config's latest runs. The other scalars are in the Curves view, because there can be many. */
export function lossCurves(history) {
  const runs = history.runs.filter(hasCurves);
  if (!runs.length) return null;
  const { response: latest, isRunning } = runs.at(-1);
  const pairs = pairCurvesOfRun({ losses: latest.losses });
  if (!pairs.length) return null;
  const compareAddress = withParams("#curves", { configs: [...new Set([history.config, ...withBranches(parentGame(history.config, store.status.branches))])].join(",") });
  return h("section", { key: "losses", id: "losses" },
    h("h2", null, `Losses of ${latest.run}${isRunning ? " (running)" : ""}`, h("small", null, h("a", { href: compareAddress }, "All curves, runs and branches"))),
    metricCharts(pairs, (metric) => linesByRun([history], metric, 0), { height: 190, minWidth: 290 }));
}

/** Return the chart of the selected metric. Without a selection, return all charts except those of baselines. */
function selectPairs(pairs, metric) {
  if (metric) return [pairs.find((pair) => pair.training === metric) ?? { title: metric, training: metric }];
  const learned = pairs.filter((pair) => !isBaselineMetric(pair.training));
  return learned.length ? learned : pairs;
}

function configPicker(configs) {
  const select = (names) => setParams({ configs: names.join(",") });
  const otherConfigs = configNames().filter((name) => !configs.includes(name));
  return h("div", { key: "configs", class: "choices", role: "group", "aria-label": "Configs to compare" },
    configs.map((name) => h("button", { key: name, "aria-label": `Remove ${name}`, disabled: configs.length === 1, onclick: () => select(configs.filter((other) => other !== name)) }, name, configs.length > 1 && " ×")),
    otherConfigs.length > 0 && configs.length < MAX_CONFIGS && h("select", { key: "add", name: "add", "aria-label": "Add a config or branch", controlled: true, onchange: ({ target }) => select([...configs, target.value]) },
      h("option", { value: "", selected: true }, "Add a config or branch"), otherConfigs.map((name) => h("option", { value: name }, name))));
}

export const curves = {
  title: "Curves",
  sources: () => [],
  load: (_, params) => readRuns(selectedConfigs(params), Math.min(Math.max(Math.floor(Number(params.runs)) || Number(RUN_LIMITS[0]), 1), 100)),
  draw(_, histories, params) {
    const runs = histories.flatMap((history) => history.runs);
    const allPairs = pairMetrics(metricNames(runs.filter(hasCurves).map((run) => run.response)));
    const pairs = selectPairs(allPairs, params.metric);
    const weight = Math.min(Math.max(Number(params.smoothing) || 0, 0), 0.999);
    const isCumulative = params.x !== "step";
    const missingRuns = describeMissingRuns(runs);
    return [
      h("header", { class: "view-header" }, h("h1", null, "Training curves"), configPicker(selectedConfigs(params))),
      filterBar(
        selectFilter("Metric", "metric", params, [["", "all"], ...allPairs.map(({ title, training }) => [training, metricTitle(title)])]),
        selectFilter("Horizontal axis", "x", params, [["", "cumulative steps"], ["step", "steps of each run"]]),
        selectFilter("Latest runs", "runs", { runs: RUN_LIMITS[0], ...params }, RUN_LIMITS.toSorted((a, b) => a - b)),
        selectFilter("Smoothing", "smoothing", params, SMOOTHING_WEIGHTS),
        selectFilter("Scale", "scale", params, [["", "linear"], ["log", "logarithmic"]]),
        ["from", "to"].map((name) => inputFilter(name === "from" ? "From step" : "To step", name, params, { type: "number", min: 0, maxlength: null }))),
      h("p", { class: "dim", role: "status" }, join([missingRuns, isCumulative && histories.some((history) => history.hasEarlierRuns) && "Steps are counted from the first run that is shown.", params.scale === "log" && "Values that are not positive are omitted."])),
      omissionNote(runs.findLast((run) => run.response?.omitted)?.response),
      allPairs.length > 0
        ? h("section", null, h("h2", null, isCumulative ? "One line per config" : "One line per run"),
          metricCharts(pairs, (metric) => (isCumulative ? linesByConfig : linesByRun)(histories, metric, weight),
            { from: Number(params.from) || 0, to: Number(params.to), log: params.scale === "log", height: pairs.length > 1 ? 260 : 420, minWidth: 380 }))
        : !missingRuns && h("p", { class: "empty" }, "No training job of these configs has reported a loss yet."),
    ];
  },
};
