// Chooses the headline of the home page. Bad news comes first, and progress is reported alone only if there is none.

import { PROBLEM_STATES, STAGE_TITLES, findProblem } from "./pipeline.js";
import { capitalize, formatList, pluralize, spellNumber } from "./text.js";

const PREDICATES = { failing: "failing", retrying: "retrying after a failure", blocked: "blocked" };
const MAX_NAMES = 3;

function describeProblems(rows, state) {
  const affected = rows.filter((row) => findProblem(row)?.state === state);
  if (!affected.length) return "";
  if (affected.length > 1) return `${formatList(affected.map((row) => row.config), MAX_NAMES)} are ${PREDICATES[state]}`;
  const [row] = affected;
  return `${STAGE_TITLES[findProblem(row).stage] ?? "The pipeline"} of ${row.config} is ${PREDICATES[state]}`;
}

function describePauses(rows) {
  const trained = rows.filter((row) => !row.parent && row.stages.length);
  const paused = trained.filter((row) => row.state === "paused");
  if (!paused.length) return "";
  if (paused.length === 1) return `${paused[0].config} is paused`;
  return paused.length === trained.length ? "All configs are paused" : `${capitalize(spellNumber(paused.length))} configs are paused`;
}

/**
 * Return {title, notes, tone}. `rows` are those of `GET /overview`, and `progress` says whether the champions have
 * improved. `alertCount` excludes the pause of the cluster.
 */
export function chooseHeadline({ rows, progress, isStale, isClusterPaused, alertCount }) {
  const problems = PROBLEM_STATES.map((state) => describeProblems(rows, state)).filter(Boolean);
  if (isStale) return { title: "The current state of training is unknown", notes: problems.map((problem) => `At the last update: ${problem}`), tone: "warning" };
  const pause = isClusterPaused ? "The cluster is paused" : describePauses(rows);
  if (problems.length) {
    const isFailing = rows.some((row) => findProblem(row)?.state === "failing");
    return { title: problems[0], notes: [...problems.slice(1), pause, progress].filter(Boolean), tone: isFailing ? "bad" : "warning" };
  }
  if (isClusterPaused) return { title: pause, notes: [progress], tone: "paused" };
  if (alertCount) return { title: `${progress}; ${pluralize(alertCount, "alert needs", "alerts need")} attention`, notes: pause ? [pause] : [], tone: "warning" };
  return { title: progress, notes: pause ? [pause] : [], tone: "" };
}
