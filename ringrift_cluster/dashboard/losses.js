// Fetches the loss curves of a config's training runs, and turns them into chart lines. A run is a training work item.

import { withParams } from "./address.js";
import { read, recordPath } from "./api.js";
import { ACTIVE_JOBS, readCached } from "./polling.js";

const MAX_POINTS = 300;
const MAX_CONCURRENT_REQUESTS = 3;
const MAX_CACHED_RUNS = 1_000;
const REFRESH_MS = 3_000;
const RETRY_DELAY_MS = 60_000;

/** The fetched runs by job ID: {job, isRunning, response, hasFailed, nextMs}. */
const runsByJob = new Map();
let queuedRuns = [];
let requestCount = 0;

/** Return whether the curves of a row of `search/jobs` are only on its node, and that node is unreachable. */
export const areCurvesStranded = async (row) => row.node_alive === false && !(await read(recordPath("jobs", row.job))).job.loss_file;

async function fetchQueuedRuns() {
  requestCount += 1;
  while (queuedRuns.length) {
    const run = queuedRuns.pop();
    const { isRunning } = run;
    run.nextMs = Infinity;
    try {
      if (await areCurvesStranded(run.job)) throw new Error(`${run.job.node} is not reachable`);
      Object.assign(run, { response: await read(`${recordPath("jobs", run.job.job)}/losses?most=${MAX_POINTS}`), hasFailed: false });
      // A run that was still active is fetched again, even if it has finished in the meantime.
      if (isRunning) run.nextMs = Date.now() + REFRESH_MS;
    } catch {
      // The curves have expired, or no reachable node has them.
      Object.assign(run, { hasFailed: true, nextMs: Date.now() + (isRunning ? REFRESH_MS : RETRY_DELAY_MS) });
    }
    if (queuedRuns.length % 10 === 0) dispatchEvent(new Event("draw"));
  }
  requestCount -= 1;
}

async function readRunsOfConfig(config, limit) {
  // Only rank 0 of a gang records losses.
  const { rows, total } = await readCached(withParams("search/jobs", { work_type: "training", config, members: "false", limit: Math.min(3 * limit, 1_000) }), 9, 60);
  const attemptsByItem = [...Map.groupBy(rows, (job) => job.work_id).values()];
  const runs = attemptsByItem.slice(0, limit).reverse().map((attempts) => {
    const job = attempts.find((attempt) => !attempt.replaced) ?? attempts[0];
    const run = runsByJob.get(job.job) ?? { nextMs: 0 };
    runsByJob.delete(job.job);
    runsByJob.set(job.job, run);
    return Object.assign(run, { job, isRunning: !job.replaced && ACTIVE_JOBS.split(",").includes(job.status) });
  });
  return { config, runs, hasEarlierRuns: attemptsByItem.length > limit || total > rows.length };
}

/**
 * Return each config's last `limit` runs, oldest first, as {config, runs, hasEarlierRuns}. Their curves are fetched in
 * the background, and each response triggers a redraw.
 */
export async function readRuns(configs, limit) {
  const histories = await Promise.all(configs.map((config) => readRunsOfConfig(config, limit)));
  while (runsByJob.size > MAX_CACHED_RUNS) runsByJob.delete(runsByJob.keys().next().value);
  queuedRuns = histories.flatMap(({ runs }) => runs).filter((run) => run.nextMs <= Date.now());
  while (queuedRuns.length && requestCount < MAX_CONCURRENT_REQUESTS) fetchQueuedRuns();
  return histories;
}

/** Return the run of one job. Its `response` is fetched in the background, as for `readRuns`. */
export function readCurvesOfJob(name, isRunning) {
  const run = runsByJob.get(name) ?? { job: { job: name }, nextMs: 0 };
  runsByJob.set(name, Object.assign(run, { isRunning }));
  queuedRuns = run.nextMs <= Date.now() ? [run] : [];
  if (queuedRuns.length && requestCount < MAX_CONCURRENT_REQUESTS) fetchQueuedRuns();
  return run;
}

const VALIDATION_MARK = /^(?:validation|valid|val|eval|test)[_/.-]|[_/.-](?:validation|valid|val|eval|test)$/i;
const TRAINING_MARK = /^(?:training|train)[_/.-]|[_/.-](?:training|train)$/i;

/**
 * Group the names of metrics into charts of the form {title, training, validation}, so that "val_loss" is drawn with
 * "loss" or "train_loss". A metric without a counterpart has a chart of its own, in which it is `training`.
 */
export function pairMetrics(names) {
  const charts = names.filter((name) => !VALIDATION_MARK.test(name)).map((name) => ({ title: name, training: name }));
  for (const name of names.filter((candidate) => VALIDATION_MARK.test(candidate))) {
    const title = name.replace(VALIDATION_MARK, "");
    const counterpart = charts.find((chart) => !chart.validation && chart.training.replace(TRAINING_MARK, "") === title);
    if (counterpart) Object.assign(counterpart, { title, validation: name });
    else charts.push({ title: name, training: name });
  }
  return charts;
}

/** Return whether a metric is the loss of a constant prediction, which the built-in trainer reports for comparison. */
export const isBaselineMetric = (name) => name.startsWith("constant_");

/** Return the curves in a response by name: the losses, followed by the other scalars. */
export const allCurves = (response) => ({ ...response?.losses, ...response?.scalars });

export const hasCurves = (run) => Object.keys(allCurves(run.response)).length > 0;

/** Return a curve's points. There is a gap at a missing value, and between runs unless each has a single value. */
export const curvePoints = ({ steps, values }, offset = 0) =>
  steps.map((step, index) => ({ x: offset + step, y: values[index], mark: steps.length < 2, gap: (index === 0 && steps.length > 1) || values[index - 1] === null })).filter((point) => point.y !== null);

/** Smooth points with an exponential moving average that is corrected for its bias at the start. */
export function smooth(points, weight) {
  let average = 0;
  return points.map((point, index) => {
    average = weight * average + (1 - weight) * point.y;
    return { ...point, y: average / (1 - weight ** (index + 1)) };
  });
}

/**
 * Lay out runs on a cumulative step axis that begins at `start`, as {run, offset, end}. A program that numbers its
 * steps across runs already reports cumulative steps, so its runs keep their distance.
 */
export function accumulateSteps(runs, start) {
  let [offset, end, previousLastStep] = [start, start, -1];
  return runs.map((run) => {
    // Another scalar may count something other than training steps, such as games.
    const curves = Object.values(Object.keys(run.response.losses).length ? run.response.losses : run.response.scalars);
    const [firstStep, lastStep] = [Math.min(...curves.map(({ steps }) => steps[0])), Math.max(...curves.map(({ steps }) => steps.at(-1)))];
    if (firstStep < previousLastStep || firstStep === lastStep) offset = end;
    [end, previousLastStep] = [offset + lastStep, lastStep];
    return { run, offset, end };
  });
}
