// The view of one config: its pipeline, Elo history, self-play statistics, training losses, latest models and parameters.

import { h, table } from "./dom.js";
import { withParams } from "./address.js";
import { recordPath } from "./api.js";
import { card, cardWidth } from "./cards.js";
import { chart, historyPoints, legendList } from "./chart.js";
import { championHistory, explainPeriodMarks } from "./champions.js";
import { pauseButton, ratingSummary } from "./config_cards.js";
import { parametersCard } from "./config_parameters.js";
import { artifactButton } from "./download.js";
import { branchesAddress, branchesLink, isGame, parentGame } from "./branch_groups.js";
import { asValidationLine, lossCurves } from "./curves.js";
import { PROGRESS_AXES, axisButtons, championLine, championProgressLine, eloChart, rangeButtons, selectProgressRange } from "./elo_chart.js";
import { withJobLinks } from "./job_names.js";
import { isBaselineMetric, pairMetrics, readRuns } from "./losses.js";
import { modelsAddress, statusBadge } from "./model_widgets.js";
import { bottleneckNote, configBadge, stageList } from "./pipeline.js";
import { computeAgeMs, hasScope, readCached, readListCached, store, toLocalTime } from "./polling.js";
import { selfplayCard } from "./selfplay_charts.js";
import { capitalize, capitalizeMessage, formatDuration, formatRating, formatTime, join, margin95, number, pluralize, shortenDigests, signed } from "./text.js";
import { definitionList, scrollable } from "./widgets.js";

const MAX_GENERATIONS = 100;
const MAX_RATING_WAIT_MS = 3000;
const MAX_PERIODS = 400;
const MAX_TRAINING_RUNS = 5;
const MAX_LISTED_MODELS = 10;

const percent = (fraction) => `${(100 * fraction).toFixed(fraction < 0.1 ? 1 : 0)} %`;

function schedulingDetails(schedule) {
  const terms = [["weight", schedule.weight], ["Elo", schedule.elo], ["curriculum", schedule.curriculum], ["boost", schedule.boost], ["starvation", schedule.starvation]];
  return [
    ["Machine share", `${percent(schedule.had)} recently, target ${percent(schedule.wanted)}; ${pluralize(schedule.running, "active job")}`],
    ["Priority", terms.filter(([, value]) => value).map(([name, value]) => `${signed(value, Number.isInteger(value) ? 0 : 1)} ${name}`).join("  ")],
    ["Elo gain", schedule.elo_per_gpu_hour !== null && `${signed(schedule.elo_per_gpu_hour, 1)} ± ${margin95(schedule.error).toFixed(1)} Elo per machine hour (95 % CI)`],
  ];
}

/** Link to a gating test, with its score against the model that was champion at the time. */
function gatingScore({ spec, tally }, names) {
  const [opponent] = spec.opponent.split("@");
  const score = ["wins_a", "draws", "wins_b"].map((outcome) => number(tally.reduce((sum, entry) => sum + entry[outcome], 0)));
  return h("a", { href: `#gating/${encodeURIComponent(spec.gauntlet)}` }, `${score.join("–")} against ${names[opponent] ?? shortenDigests(opponent)}`);
}

function generationsTable(name, models, { gauntlets, names }) {
  // A champion also gets a regression check after its promotion. Keep each model's first match, which decided the
  // promotion.
  const matchByModel = new Map(gauntlets.map((match) => [match.spec.candidate, match]));
  const latest = models.filter((model, index) => index >= models.length - MAX_LISTED_MODELS || model.status === "champion").reverse();
  return [
    h("h2", null, "Latest rated models", h("small", null, h("a", { href: modelsAddress(name) }, "All models"))),
    scrollable("Models", table(["Model", "Verdict", "Won–drawn–lost", "Elo (95 % CI)", "Created", "File"], latest.map((model) => {
      const match = matchByModel.get(model.model);
      return [
        h("a", { href: `#model/${model.model}` }, h("strong", null, `g${model.generation}`)),
        statusBadge({ status: model.status, gating: { result: match?.status } }), match && gatingScore(match, names), formatRating(model), formatTime(toLocalTime(model.created_at_ms)), artifactButton(model.model, `${name}-g${model.generation}`, "Download"),
      ];
    }), [3, 5])),
  ];
}

/** Return a link to a game's branches or, for a branch, to the branches of its parent. */
function branchRelation(name) {
  const { branches } = store.status;
  const link = isGame(name, branches) ? branchesLink(name, branches) : h("a", { href: branchesAddress(parentGame(name, branches)) }, `A branch of ${parentGame(name, branches)}`);
  return link && [" · ", link];
}

const modelPoint = (model, axis) => ({
  x: axis ? model[axis.field] : toLocalTime(model.created_at_ms), y: model.elo, error: 0, hollow: true, label: `g${model.generation}`, tooltip: `g${model.generation} ${formatRating(model)} (95 % CI), ${model.status}`,
});

/** Chart the ratings of the champions and candidates against time, or against the axis that `axisName` selects. */
function eloCard(history, models, axisName) {
  const axis = PROGRESS_AXES.get(axisName);
  const candidatePoints = models.filter((model) => !model.promoted_at_ms).map((model) => modelPoint(model, axis));
  const lines = [axis ? championProgressLine(history, axis) : championLine(history)];
  if (candidatePoints.length) lines.push({ name: "candidates", kind: 0, pointsOnly: true, points: candidatePoints });
  const ringNote = lines[0].points.some((point) => point.ringed) && "A ring marks a champion that was rolled back.";
  return card("elo",
    h("header", { class: "view-header" }, ratingSummary(history) || h("h2", null, "Elo"), h("div", { class: "chart-controls" }, !axis && rangeButtons(), axisButtons(axis ? axisName : ""))),
    eloChart(lines, { width: cardWidth(), height: innerWidth > 600 ? 280 : 220, unit: "", ...(axis && selectProgressRange(lines, axis)) }),
    h("p", { class: "dim" }, "The band and ± show the 95 % confidence interval. ", candidatePoints.length > 0 && "Hollow markers are candidates that were not promoted. ", axis ? ringNote : explainPeriodMarks(history.steps)));
}

/** Chart the final losses that training jobs reported. A validation loss shares the chart of its training loss. */
function finalLossChart({ ended_jobs: jobs, loss_metrics: lossMetrics }, width) {
  const finishedJobs = jobs.filter((job) => job.finished_at_ms).sort((a, b) => a.finished_at_ms - b.finished_at_ms);
  const jobsWithValue = (metric) => finishedJobs.filter((job) => job.metrics[metric] && Number.isFinite(Number(job.metrics[metric])));
  const metrics = [...new Set(lossMetrics)].filter((name) => !isBaselineMetric(name) && jobsWithValue(name).length);
  if (!metrics.length) return null;
  const format = (value) => Number(value.toPrecision(3));
  const points = (metric) => jobsWithValue(metric).map((job) => ({ x: toLocalTime(job.finished_at_ms), y: Number(job.metrics[metric]) }));
  const lines = pairMetrics(metrics.sort()).flatMap(({ title, training, validation }, kind) => {
    const line = { name: title.replaceAll("_", " "), kind, points: points(training) };
    return validation ? [line, asValidationLine({ ...line, points: points(validation) })] : [line];
  });
  const from = Math.min(...lines.map((line) => line.points[0].x)) - 1;
  return card("final-losses", h("h2", null, "Final losses of training jobs"),
    chart(lines, { label: "Losses over time", from, to: Date.now(), width, height: 200, format, formatTick: null }), legendList(lines));
}

const stageTitle = (stage) => ({ selfplay: "Self-play", initial: "First model", evaluation: "Matches" })[stage] ?? capitalize(stage);

/** The first fit of a long history takes a while, and a later poll then shows its ratings. */
const readRatingsUnlessSlow = (encodedName) => Promise.race([
  readCached(`elo/history?config=${encodedName}&most=${MAX_GENERATIONS}`, 30),
  new Promise((resolve) => { setTimeout(resolve, MAX_RATING_WAIT_MS); }),
]);

export const config = {
  parentView: "strength",
  sources: () => [],
  async load(name) {
    const encoded = encodeURIComponent(name);
    const [ratings, champions, tests, trainingJobs, schedule, pipeline, overview, games, statistics, settings, [runs]] = await Promise.all([
      readRatingsUnlessSlow(encoded),
      readCached(`elo/champions?config=${encoded}&limit=${MAX_PERIODS}`, 30),
      readListCached("gauntlet/results", { config: name, limit: MAX_GENERATIONS }, "gauntlets", 30),
      readListCached("jobs", { ended: true, work_type: "training", config: name, limit: 60 }, "ended_jobs", 60),
      readCached("schedule", 4, 30).catch(() => null),
      readCached("pipeline/status", 4, 30).catch(() => null),
      readCached(`overview?config=${encoded}&stages=true`, 4).catch(() => null),
      readCached(`metrics/history?series=${encodeURIComponent(`games_per_hour/${name}`)}&step=1800`, 60).catch(() => null),
      readCached(`metrics/selfplay?config=${encoded}`, 10).catch(() => null),
      readCached(recordPath("configs", name), 30).catch(() => null),
      readRuns([name], MAX_TRAINING_RUNS),
    ]);
    return { rows: ratings?.configs[name].filter((row) => row.games) ?? [], champions: champions.configs[name], tests, trainings: trainingJobs, schedule, pipeline, row: overview?.configs[0], games, spans: statistics?.configs[name] ?? [], settings, runs };
  },
  draw(name, { rows, champions, tests, trainings: trainingJobs, schedule, pipeline, row, games, spans, settings, runs }, params) {
    const history = championHistory(name, champions, store.status.clock_ms);
    const { champion } = history;
    const totals = store.status.totals[name];
    const isEvaluationOnly = store.status.evaluation_only_configs.includes(name);
    const configSchedule = schedule?.configs.find((entry) => entry.config === name);
    const { stages = [] } = pipeline?.configs.find((entry) => entry.config === name) ?? {};
    const perHour = historyPoints(Object.values(games?.series ?? {})[0] ?? [], games?.from, games?.step);
    const halfWidth = cardWidth(innerWidth > 900 ? 2 : 1);
    const details = [...stages.map((stage) => [stageTitle(stage.stage), capitalizeMessage(stage.state)]), ...(configSchedule ? schedulingDetails(configSchedule) : [])].filter(([, value]) => value);
    return [
      h("header", { class: "view-header" },
        h("div", null, h("h1", null, name, " ", row && configBadge(row)),
          h("p", { class: "dim" }, join([
            champion ? `g${champion.generation} has been champion for ${formatDuration(computeAgeMs(champion.started_at_ms))}` : isEvaluationOnly ? "Only plays matches" : history.isPending ? "Computing the ratings" : "No rated champion yet",
            totals && !isEvaluationOnly && join([`${pluralize(totals.games, "self-play game")} in total`, pluralize(totals.training_jobs, "training job"), pluralize(totals.promotions, "promotion")]),
            row?.state === "paused" && row.detail && `paused: ${row.detail}`,
          ]), branchRelation(name))),
        h("div", { class: "actions" },
          isEvaluationOnly && h("a", { class: "button", href: withParams("#tests", { config: name }) }, "View tests"),
          h("a", { class: "button", href: `#games/${encodeURIComponent(name)}` }, "View games"), champion && artifactButton(champion.model, `${name}-g${champion.generation}`, "Download champion"),
          hasScope("submit") && rows.length > 0 && h("a", { class: "button", href: `#cup/${encodeURIComponent(name)}` }, "Tournament …"), row && pauseButton(row))),
      row?.stages.length > 0 && card("pipeline", stageList(row), bottleneckNote(row)),
      (!isEvaluationOnly || rows.length > 0) && eloCard(history, rows, params.axis),
      selfplayCard(spans),
      lossCurves(runs),
      h("div", { key: "trends", class: "two" },
        finalLossChart(trainingJobs, halfWidth),
        perHour.length > 1 && card("games-per-hour", h("h2", null, "Games per hour"),
          chart([{ name: "", points: perHour }], { label: `Games per hour of ${name}`, from: perHour[0].x, to: Date.now(), width: halfWidth, height: 200, low: 0 })),
        details.length > 0 && card("scheduling", h("h2", null, "Stages and scheduling"), definitionList(details.map(([title, value]) => [title, withJobLinks(value)])))),
      rows.length > 0 && card("latest-models", generationsTable(name, rows, tests)),
      settings && parametersCard(settings),
    ];
  },
};
