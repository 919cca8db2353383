// The view of one game config: its champion, Elo history, training losses, self-play rate and model generations.

import { h, table, withInlineCode } from "./dom.js";
import { withParams } from "./address.js";
import { chart, chartWithLegend, historyPoints } from "./chart.js";
import { championHistory, explainPeriodMarks } from "./champions.js";
import { modelButton } from "./download.js";
import { branchesAddress, branchesLink, isGame, machineHoursUnit, parentGame } from "./branch_groups.js";
import { lossCurves } from "./curves.js";
import { readRuns } from "./losses.js";
import { championLine, rangeButtons, strengthChart } from "./strength.js";
import { score } from "./gauntlets.js";
import { hasScope, readCached, store, toLocalTime } from "./polling.js";
import { formatDuration, formatRating, formatTime, join, margin95, number, pluralize, shortenDigests, signed } from "./text.js";
import { ago, chartWidth } from "./widgets.js";

const MAX_GENERATIONS = 100;
const MAX_PERIODS = 400;
const MAX_TRAINING_RUNS = 5;
// Matches loss metrics, except the baseline losses of a constant prediction.
const LOSS_METRIC = /^(?!constant).*loss/;

const percent = (fraction) => `${(100 * fraction).toFixed(fraction < 0.1 ? 1 : 0)} %`;

function schedulingDetails(schedule) {
  const terms = [["weight", schedule.weight], ["Elo", schedule.elo], ["curriculum", schedule.curriculum], ["boost", schedule.boost], ["starvation", schedule.starvation]];
  return [
    ["self-play share", `${percent(schedule.had)} recently, target ${percent(schedule.wanted)}; ${pluralize(schedule.running, "active job")}`],
    ["priority", terms.filter(([, value]) => value).map(([name, value]) => `${signed(value, Number.isInteger(value) ? 0 : 1)} ${name}`).join("  ")],
    ["Elo gain", schedule.elo_per_gpu_hour !== null && `${signed(schedule.elo_per_gpu_hour, 1)} ± ${margin95(schedule.error).toFixed(1)} Elo per ${machineHoursUnit().slice(0, -1)} (95 % CI)`],
  ];
}

const STATUS_LABELS = { candidate: "awaiting gating match", champion: "champion", former: "former champion", rejected: "rejected" };

/** Return a model's gating decision, and its score against the model that was champion at the time. */
function gatingResult(model, match, names) {
  if (!match) return [STATUS_LABELS[model.status] ?? model.status, ""];
  const [won, drawn, lost] = score(match.tally);
  const opponent = names[match.spec.opponent.split("@")[0]] ?? shortenDigests(match.spec.opponent.split("@")[0]);
  const verdict = match.status === "running" ? "gating match running" : model.status === "rejected" && match.status === "inconclusive" ? "rejected: inconclusive" : STATUS_LABELS[model.status];
  return [verdict, h("a", { href: `#gating/${encodeURIComponent(match.spec.gauntlet)}` }, `${won}–${drawn}–${lost} against ${opponent}`)];
}

function generationsTable(models, { gauntlets, names }) {
  // A champion also gets a regression check after its promotion. Keep each model's first match, which decided the
  // promotion.
  const matchByModel = new Map(gauntlets.map((match) => [match.spec.candidate, match]));
  return [
    h("h2", null, models.length < MAX_GENERATIONS ? pluralize(models.length, "rated generation") : `The latest ${number(MAX_GENERATIONS / 2)} generations and a selection of earlier ones`),
    table(["Model", "Status", "Won–drawn–lost", "Elo (95 % CI)", "Created", "File"], [...models].reverse().map((model) => {
      const [verdict, scoreText] = gatingResult(model, matchByModel.get(model.model), names);
      return [
        h("a", { href: `#model/${model.model}` }, h("strong", null, `g${model.generation}`)),
        h("span", { class: model.status }, verdict), scoreText, formatRating(model), formatTime(toLocalTime(model.created_at_ms)), modelButton(model.model, "Download"),
      ];
    }), [3]),
  ];
}

/** Return a link to a game's branches or, for a branch, to the branches of its parent. */
function branchRelation(name) {
  const { branches } = store.status;
  const link = isGame(name, branches) ? branchesLink(name, branches) : h("a", { href: branchesAddress(parentGame(name, branches)) }, `A branch of ${parentGame(name, branches)}`);
  return link && h("p", { class: "dim" }, link);
}

const modelPoint = (model) => ({
  x: toLocalTime(model.created_at_ms), y: model.elo, error: 0, hollow: true, tooltip: `g${model.generation} ${formatRating(model)} (95 % CI), ${STATUS_LABELS[model.status] ?? model.status}`,
});

/** Chart the final losses that training jobs reported, with one line per loss. */
function finalLossChart(jobs, width) {
  const finishedJobs = jobs.filter((job) => job.finished_at_ms).sort((a, b) => a.finished_at_ms - b.finished_at_ms);
  const names = [...new Set(finishedJobs.flatMap((job) => Object.keys(job.metrics).filter((name) => LOSS_METRIC.test(name) && Number.isFinite(Number(job.metrics[name])))))].sort();
  if (!names.length) return null;
  const lines = names.map((name, kind) => ({
    name: name.replaceAll("_", " "), kind,
    points: finishedJobs.filter((job) => job.metrics[name] !== undefined).map((job) => ({ x: toLocalTime(job.finished_at_ms), y: Number(job.metrics[name]), tooltip: Number(job.metrics[name]).toPrecision(3) })),
  }));
  return h("section", null, h("h2", null, "Final losses of training jobs"),
    chartWithLegend(lines, { label: "Losses over time", from: Math.min(...lines.map((line) => line.points[0].x)) - 1, to: Date.now(), width, height: Math.max(200, 34 * lines.length + 40), format: (value) => Number(value.toPrecision(3)) }));
}

export const config = {
  parentView: "strength",
  sources: () => [],
  async load(name) {
    const encoded = encodeURIComponent(name);
    const [ratings, champions, tests, trainingJobs, schedule, pipeline, games, [runs]] = await Promise.all([
      readCached(`elo/history?config=${encoded}&most=${MAX_GENERATIONS}`, 30),
      readCached(`elo/champions?config=${encoded}&limit=${MAX_PERIODS}`, 30),
      readCached(`gauntlet/results?config=${encoded}&limit=${MAX_GENERATIONS}`, 30),
      readCached(`jobs?ended=true&work_type=training&config=${encoded}&limit=60`, 60),
      readCached("schedule", 30).catch(() => null),
      readCached("pipeline/status", 30).catch(() => null),
      readCached(`metrics/history?series=${encodeURIComponent(`games_per_hour/${name}`)}&step=1800`, 60).catch(() => null),
      readRuns([name], MAX_TRAINING_RUNS),
    ]);
    return { rows: ratings.configs[name].filter((row) => row.games), champions: champions.configs[name], tests, trainings: trainingJobs, schedule, pipeline, games, runs };
  },
  draw(name, { rows, champions, tests, trainings: trainingJobs, schedule, pipeline, games, runs }) {
    const history = championHistory(name, champions, store.status.clock_ms);
    const { champion } = history;
    const totals = store.status.totals[name];
    const isEvaluationOnly = store.status.evaluation_only_configs.includes(name);
    const line = championLine(history, 0);
    const unpromoted = rows.filter((row) => !row.promoted_at_ms);
    const configSchedule = schedule?.configs.find((row) => row.config === name);
    const { stages = [], at_ms: stagesAtMs } = pipeline?.configs.find((row) => row.config === name) ?? {};
    const perHour = historyPoints(Object.values(games?.series ?? {})[0] ?? [], games?.from, games?.step);
    const halfWidth = chartWidth(document.documentElement.clientWidth > 900 ? 2 : 1);
    const details = [...stages.map((stage) => [stage.stage, stage.state]), ...(configSchedule ? schedulingDetails(configSchedule) : [])].filter(([, value]) => value);
    return [
      h("header", { class: "view-header" },
        h("h1", null, champion ? `${name}: ${line.now} Elo (95 % CI)${history.changes ? `, ${line.note}` : ""}` : `${name} ${isEvaluationOnly ? "only plays matches" : "has no rated champion yet"}`),
        h("div", { class: "actions" }, h("a", { class: "button", href: `#games/${encodeURIComponent(name)}` }, "View games"), champion && modelButton(champion.model, "Download champion"),
          hasScope("submit") && rows.length > 0 && h("a", { class: "button", href: `#cup/${encodeURIComponent(name)}` }, "Tournament …"), rangeButtons())),
      h("p", { class: "dim" }, join([
        champion && `g${champion.generation} has been champion for ${formatDuration(store.status.clock_ms - champion.started_at_ms)}`,
        totals && join([pluralize(totals.games, "game"), pluralize(totals.training_jobs, "training job"), pluralize(totals.promotions, "promotion")]),
        unpromoted.length > 0 && "hollow markers are candidates that were not promoted",
      ])),
      explainPeriodMarks(history.steps) !== "" && h("p", { class: "dim" }, explainPeriodMarks(history.steps)),
      branchRelation(name),
      isEvaluationOnly && h("p", null, h("a", { href: withParams("#tests", { config: name }) }, `A/B tests of ${name}`)),
      (!isEvaluationOnly || rows.length > 0) && strengthChart([line, ...(unpromoted.length ? [{ name: "candidates", kind: 0, pointsOnly: true, points: unpromoted.map(modelPoint) }] : [])], `Elo of ${name}`),
      lossCurves(runs),
      h("div", { class: "two" },
        finalLossChart(trainingJobs.ended_jobs, halfWidth),
        perHour.length > 1 && h("section", null, h("h2", null, "Games per hour"),
          chart([{ name: "", points: perHour }], { label: `Games per hour of ${name}`, from: perHour[0].x, to: Date.now(), width: halfWidth, height: 200, low: 0 }))),
      rows.length > 0 && h("section", { class: "part generations" }, generationsTable(rows, tests)),
      details.length > 0 && h("section", { class: "part" }, h("h2", null, "Pipeline status", h("small", null, stagesAtMs > 0 && `as of ${ago(stagesAtMs)}`)), h("dl", null, details.map(([title, value]) => [h("dt", null, title), h("dd", null, withInlineCode(shortenDigests(value)))]))),
    ];
  },
};
