// Shows the self-play, training and gating of a config, from its row in `GET /overview`.

import { h } from "./dom.js";
import { badge, toneIcon, toneOf } from "./badges.js";
import { llrBar } from "./elo_bars.js";
import { withJobLinks } from "./job_names.js";
import { capitalizeMessage, firstClause, pluralize } from "./text.js";

export const STAGE_TITLES = { selfplay: "Self-play", training: "Training", gating: "Gating" };
/** The states of a stage that need attention, most severe first. */
export const PROBLEM_STATES = ["failing", "retrying", "blocked"];

/** Return the most severe problem of a config as {state, stage}, or null. `stage` is unknown if a node sends no stages. */
export function findProblem({ state: configState, stages }) {
  for (const state of PROBLEM_STATES) {
    const stage = stages.find((candidate) => candidate.state === state);
    if (stage) return { state, stage: stage.stage };
  }
  return configState === "failing" ? { state: "failing" } : null;
}

export const configBadge = (row) => badge(row.state === "paused" ? row.state : findProblem(row)?.state ?? row.state);

/** A stage that waits for another stage is in its normal state, so it is shown more quietly than queued work. */
const stageTone = ({ state }) => (state === "waiting" ? "neutral" : toneOf(state));
/** A pause lets the running jobs of a config finish. */
export const stageBadge = (stage, row) => (row.state === "paused" && stage.state === "running" ? badge("finishing", "finishing", "paused") : badge(stage.state, stage.state, stageTone(stage)));

function progressBar({ stage, progress, gating }, config) {
  if (gating) return h("div", { class: "llr" }, h("span", null, "reject"), llrBar(gating), h("span", null, "accept"));
  return progress?.target > 0 && h("progress", { value: Math.min(progress.count, progress.target), max: progress.target, "aria-label": `${STAGE_TITLES[stage]} of ${config}` });
}

const jobAddress = (job) => `#job/${encodeURIComponent(job)}`;

function summaryLink({ state, summary, job, gating }) {
  const href = gating ? `#gating/${encodeURIComponent(gating.test_id)}` : state === "running" && job && jobAddress(job);
  return href ? h("a", { href }, summary) : summary;
}

/** Explain a problem or a required action in full. An ordinary wait needs only the first clause of its reason. */
function detailLine({ state, detail, job }, action) {
  if (!PROBLEM_STATES.includes(state) && (!action || detail !== action)) return detail && h("p", { class: "detail", title: detail }, withJobLinks(capitalizeMessage(firstClause(detail))));
  return [h("p", { class: "detail" }, withJobLinks(capitalizeMessage(detail))), job && h("p", null, h("a", { href: jobAddress(job) }, "Show the log"))];
}

const stageItem = (stage, row) => h("li", { key: stage.stage, class: `stage ${stageTone(stage)}`, "data-stage": stage.stage },
  h("span", { class: "step" }, toneIcon(stageTone(stage))),
  h("header", null, h("strong", null, STAGE_TITLES[stage.stage]), stage.jobs > 1 && h("small", null, pluralize(stage.jobs, "job")), stageBadge(stage, row)),
  h("p", null, summaryLink(stage), stage.stage === "selfplay" && stage.state !== "failing" && " for the next training"),
  progressBar(stage, row.config),
  detailLine(stage, row.required_action));

export const stageList = (row) => h("ol", { class: "stages", "aria-label": `Pipeline of ${row.config}` }, row.stages.map((stage) => stageItem(stage, row)));

const TIME_TITLES = { selfplay: "self-play", training: "training", matches: "matches", startup: "start-up" };

/** Say what limits a config, what would help, and how its machine time divides. */
export function bottleneckNote({ bottleneck }) {
  if (!bottleneck) return null;
  const shares = bottleneck.machine_time && Object.entries(TIME_TITLES).map(([name, title]) => `${title} ${bottleneck.machine_time[name]} %`);
  return h("div", { class: "bottleneck", "data-bottleneck": bottleneck.kind },
    h("p", null, h("strong", null, `Limited by ${bottleneck.summary}. `), withJobLinks(capitalizeMessage(`${bottleneck.advice}.`))),
    shares && h("p", { class: "dim" }, `Machine time: ${shares.join(", ")}`));
}
