// Charts training loss by step for a config. The running training job updates live, and earlier jobs are shown for
// comparison.

import { h } from "./dom.js";
import { STEP_AXIS, chart } from "./chart.js";
import { read, recordPath } from "./api.js";
import { readCached, store } from "./polling.js";
import { formatList } from "./text.js";

/** Maximum number of training jobs in a chart. */
const MAX_TRAINING_JOBS = 5;
const MAX_CHARTS = 4;
const MAX_POINTS = 300;
const REFRESH_MS = 3_000;
const RETRY_DELAY_MS = 600_000;

/** The loss data of the current config. `trainings` maps a work item ID to {job, isRunning, response, nextMs}. */
let lossCache = { config: "", trainings: new Map() };

async function refresh(training) {
  const { job, isRunning } = training;
  training.nextMs = Infinity;
  try {
    training.response = await read(`${recordPath("jobs", job.job)}/losses?most=${MAX_POINTS}`);
    if (isRunning) training.nextMs = Date.now() + REFRESH_MS;
  } catch {
    // The job's node is unreachable or runs an older release.
    training.nextMs = Date.now() + (isRunning ? REFRESH_MS : RETRY_DELAY_MS);
  }
  dispatchEvent(new Event("draw"));
}

/** Fetch new loss data in the background. Each response triggers a redraw. */
export async function readLosses(config, finishedJobs) {
  if (lossCache.config !== config) lossCache = { config, trainings: new Map() };
  const { trainings } = lossCache;
  const { active_jobs: running } = await readCached(`jobs?work_type=training&config=${encodeURIComponent(config)}&limit=${MAX_TRAINING_JOBS}`, 3).catch(() => ({ active_jobs: [] }));
  const previouslyRunning = [...trainings.values()].filter(({ isRunning }) => isRunning).map(({ job }) => job);
  // Loss data is stored on the job's node, so it is unavailable while that node is unreachable.
  const alive = new Set(store.peers?.peers.filter(({ status }) => status === "alive").map(({ peer }) => peer));
  const newest = [...running, ...previouslyRunning, ...finishedJobs].filter(({ peer }) => alive.has(peer)).sort((a, b) => b.granted_at_ms - a.granted_at_ms);
  const jobsByItem = [...Map.groupBy(newest, ({ work }) => work)].slice(0, MAX_TRAINING_JOBS);
  for (const [work, [job]] of jobsByItem) {
    const isRunning = running.some((other) => other.job === job.job);
    const cached = trainings.get(work);
    // Fetch once more after the job finishes, to get its last values.
    if (!cached || cached.job.job !== job.job || cached.isRunning !== isRunning) trainings.set(work, { response: cached?.response, job, isRunning, nextMs: 0 });
  }
  for (const work of trainings.keys()) if (!jobsByItem.some(([itemId]) => itemId === work)) trainings.delete(work);
  for (const training of trainings.values()) if (training.nextMs <= Date.now()) refresh(training);
}

function lossPoints({ steps, values }) {
  const allPoints = steps.map((x, index) => ({ x, y: values[index], mark: steps.length < 2, gap: values[index - 1] === null }));
  return allPoints.filter((point) => point.y !== null);
}

const format = (value) => Number(value.toPrecision(3));

/** Render one chart for each loss that the latest training job reports. */
export function lossCurves(config) {
  if (lossCache.config !== config) return null;
  const withLosses = [...lossCache.trainings.values()].filter(({ response }) => response && Object.keys(response.losses).length).sort((a, b) => b.job.granted_at_ms - a.job.granted_at_ms).slice(0, MAX_TRAINING_JOBS);
  if (!withLosses.length) return null;
  const [{ response: latest, isRunning }, ...earlier] = withLosses;
  const maxPointCount = Math.max(...Object.values(latest.losses).map(({ steps }) => steps.length));
  // Skip losses with too few values to form a curve, such as a loss that is only reported at the end.
  const names = Object.keys(latest.losses).filter((name) => maxPointCount < 3 || latest.losses[name].steps.length > 2).slice(0, MAX_CHARTS);
  const width = Math.min(document.documentElement.clientWidth - 40, 1200);
  const columns = Math.max(Math.min(Math.floor(width / 300), names.length), 1);
  return h("section", { key: "losses", id: "losses", class: "part" },
    h("h2", null, isRunning ? `Training losses of ${latest.run} (running)` : `Training losses of ${latest.run}`, earlier.length > 0 && h("small", null, `thin lines: ${formatList(earlier.map(({ response }) => response.run), 5)}`)),
    h("div", { class: "small-charts filled" }, names.map((name) => {
      const lines = withLosses.filter(({ response }) => response.losses[name]).map(({ response }, index) => ({ name: response.run, kind: index ? 5 : 0, faint: index > 0, points: lossPoints(response.losses[name]) }));
      const last = lines[0].points.at(-1);
      return h("section", { key: name },
        h("h3", null, name.replaceAll("_", " "), last && ` ${format(last.y)}`),
        chart([...lines].reverse(), { label: `${name} of ${latest.run} by step`, from: 0, to: Math.max(1, ...lines.flatMap((line) => line.points.map((point) => point.x))), width: Math.floor((width - 20 * (columns - 1)) / columns), height: 190, format, xAxis: STEP_AXIS }));
    })));
}
