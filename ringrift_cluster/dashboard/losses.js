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

async function fetchQueuedRuns() {
  requestCount += 1;
  while (queuedRuns.length) {
    const run = queuedRuns.pop();
    const { isRunning } = run;
    run.nextMs = Infinity;
    try {
      Object.assign(run, { response: await read(`${recordPath("jobs", run.job.job)}/losses?most=${MAX_POINTS}`), hasFailed: false });
      // A run that was still active is fetched again, even if it has finished in the meantime.
      if (isRunning) run.nextMs = Date.now() + REFRESH_MS;
    } catch {
      // The job's node is unreachable or runs an older release.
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
  const runs = attemptsByItem.slice(0, limit).reverse().map(([job]) => {
    const run = runsByJob.get(job.job) ?? { nextMs: 0 };
    runsByJob.delete(job.job);
    runsByJob.set(job.job, run);
    return Object.assign(run, { job, isRunning: ACTIVE_JOBS.split(",").includes(job.status) });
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
  const dueRuns = histories.flatMap(({ runs }) => runs).filter((run) => run.nextMs <= Date.now());
  // The curves are stored on the job's node, so they are unavailable while that node is unreachable.
  const isUnreachable = (run) => !run.job.node_alive;
  for (const run of dueRuns.filter(isUnreachable)) run.hasFailed = true;
  queuedRuns = dueRuns.filter((run) => !isUnreachable(run));
  while (queuedRuns.length && requestCount < MAX_CONCURRENT_REQUESTS) fetchQueuedRuns();
  return histories;
}

export const hasCurves = (run) => Object.keys(run.response?.losses ?? {}).length > 0;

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
    const curves = Object.values(run.response.losses);
    const [firstStep, lastStep] = [Math.min(...curves.map(({ steps }) => steps[0])), Math.max(...curves.map(({ steps }) => steps.at(-1)))];
    if (firstStep < previousLastStep || firstStep === lastStep) offset = end;
    [end, previousLastStep] = [offset + lastStep, lastStep];
    return { run, offset, end };
  });
}
