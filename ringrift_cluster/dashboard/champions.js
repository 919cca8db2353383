// Summarizes each config's periods as champion, and the Elo gained in the last 24 hours.

import { computeAgeMs } from "./polling.js";
import { capitalize, formatDuration, formatRating, join, spellNumber } from "./text.js";

// The server's 24 hours and the browser's latest status can be a poll apart.
const DAY_MS = 86_400_000 - 60_000;

export const isRollback = (period) => period.cause === "rollback" || period.cause === "branch_rollback";

/** Describe a period for the readout of a chart. */
export function describeRatedPeriod(period) {
  const replaced = period.replaced_generation === undefined ? "" : ` from g${period.replaced_generation}`;
  const details = join([`g${period.generation}`, isRollback(period) && `rollback${replaced}`, period.is_start_exact === false && "start not recorded"]);
  return `${formatRating(period)} (95 % CI, ${details})`;
}

/** Explain the marks in a chart of these periods, or return an empty string if it has none. */
export const explainPeriodMarks = (periods) => [
  periods.some(isRollback) && "A ring marks a rollback.",
  periods.some((period) => period.is_inferred) && "The oldest periods are inferred from other records, and some may be missing.",
].filter(Boolean).join(" ");

/**
 * Summarize a config's entry of `GET /elo/champions`. `steps` lists the periods of rated champions, oldest first.
 * `gain` is the Elo difference between the current champion and the champion of 24 hours ago, or the first champion if
 * there was none then. `changes` and `rollbacks` are counted over the same time.
 */
export function championHistory(name, { periods = [], day_change: change, is_rating_pending: isPending } = {}, nowMs) {
  return {
    name,
    isPending,
    steps: periods.filter((period) => period.elo !== undefined),
    champion: change ? periods.at(-1) : undefined,
    gain: change?.elo ?? 0,
    changes: change?.changes ?? 0,
    rollbacks: change?.rollbacks ?? 0,
    sinceMs: change?.since_ms ?? nowMs,
  };
}

/**
 * Describe the period that the gain covers: "since yesterday", or a shorter period if all champions are more recent.
 */
export function describePeriod(histories) {
  const longestMs = Math.max(...histories.map((history) => computeAgeMs(history.sinceMs)));
  return longestMs >= DAY_MS ? "since yesterday" : `in the last ${formatDuration(longestMs)}`;
}

/** Return a heading that states whether the champions are getting stronger. */
export function progressHeading(histories) {
  const rated = histories.filter((history) => history.champion);
  if (!histories.length) return "Training has not started yet";
  if (histories.some((history) => history.isPending)) return "This node is computing the ratings";
  if (!rated.length) return `Training has started for ${histories.length === 1 ? histories[0].name : `${spellNumber(histories.length)} configs`}, but no model is rated yet`;
  if (rated.every((history) => history.steps.length === 1 && computeAgeMs(history.sinceMs) < DAY_MS)) return `${rated.length === 1 ? `${rated[0].name} has not improved on its first model` : `${capitalize(spellNumber(rated.length))} configs have not improved on their first models`} yet`;
  const improvedCount = rated.filter((history) => history.gain > 0).length;
  const period = describePeriod(rated);
  if (histories.length === 1) return `${rated[0].name} ${improvedCount ? "has improved" : "has not improved"} ${period}`;
  const totalText = spellNumber(histories.length);
  const subject = !improvedCount ? `None of the ${totalText}` : improvedCount < histories.length ? `${capitalize(spellNumber(improvedCount))} of ${totalText}` : totalText === "two" ? "Both" : `All ${totalText}`;
  return `${subject} configs ${improvedCount > 1 ? "have" : "has"} improved ${period}`;
}
