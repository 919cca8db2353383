// The loss curves of the training runs that produced some models.

import { h } from "./dom.js";
import { withParams } from "./address.js";
import { recordPath } from "./api.js";
import { STEP_AXIS } from "./axes.js";
import { card, cardWidth } from "./cards.js";
import { chart, legendList } from "./chart.js";
import { asValidationLine, validationLegend } from "./curves.js";
import { areCurvesStranded, curvePoints, isBaselineMetric, pairMetrics } from "./losses.js";
import { readCached } from "./polling.js";

const MAX_POINTS = 300;
const MIN_CHART_WIDTH = 340;
const CHART_GAP = 16;

/** Return {job, curves} for a model's training run, or {obstacle} with the reason why there are no curves. */
export async function readTrainingRun({ digest, work, generation, created_at_ms: createdAtMs }) {
  if (!work) return { obstacle: generation ? "it was imported" : "it is the first model" };
  try {
    const { rows } = await readCached(withParams("search/jobs", { text: work, members: "false", status: "succeeded", limit: 20 }), 600);
    // A later item can have the same ID.
    const job = rows.find((row) => row.work_id === work && row.granted_at_ms <= createdAtMs);
    if (job && await areCurvesStranded(job)) return { obstacle: `its node ${job.node} is not reachable` };
    // The curves of a retained model outlast its job, and the model's digest then selects them.
    const { losses } = await readCached(`${recordPath("jobs", job?.job ?? digest)}/losses?most=${MAX_POINTS}`, 600);
    return Object.keys(losses).length ? { job: job?.job, curves: losses } : { obstacle: "its training job reported none" };
  } catch (error) {
    // The rest of the page does not depend on the curves.
    return { obstacle: error.message };
  }
}

/** Chart each loss of some runs. A run is a result of `readTrainingRun` with the `name` of its model. */
export function lossSection(runs) {
  const chartedRuns = runs.map((run, kind) => ({ ...run, kind })).filter((run) => run.curves);
  const metrics = new Set(chartedRuns.flatMap((run) => Object.keys(run.curves)));
  const pairs = pairMetrics([...metrics].filter((metric) => !isBaselineMetric(metric)).sort());
  const columns = Math.max(Math.min(Math.floor(cardWidth() / MIN_CHART_WIDTH), pairs.length), 1);
  const linesOf = (metric) => chartedRuns.filter((run) => run.curves[metric]).map(({ name, kind, curves }) => ({ name, kind, points: curvePoints(curves[metric]) }));
  const pairChart = ({ title, training, validation }) => {
    const lines = [...linesOf(training), ...linesOf(validation).map(asValidationLine)];
    const lastStep = Math.max(1, ...lines.map((line) => line.points.at(-1)?.x ?? 0));
    const width = (cardWidth() - CHART_GAP * (columns - 1)) / columns;
    const name = title.replaceAll("_", " ");
    return h("section", { key: training }, h("h3", null, name),
      chart(lines, { label: `${name} by step`, from: 0, to: lastStep, width, height: 190, format: (value) => Number(value.toPrecision(4)), formatTick: null, xAxis: STEP_AXIS }));
  };
  return card("model-losses", h("h2", null, "Training curves"),
    chartedRuns.length > 0 && [
      h("div", { class: `curve-charts columns-${columns}` }, pairs.map(pairChart)),
      h("div", { class: "legends" }, legendList(chartedRuns.map(({ name, kind, job }) => ({ name, kind, href: job && `#job/${encodeURIComponent(job)}` }))), pairs.some((pair) => pair.validation) && validationLegend()),
    ],
    runs.filter((run) => run.obstacle).map((run) => h("p", { class: "empty" }, `${run.name} has no curves: ${run.obstacle}.`)));
}
