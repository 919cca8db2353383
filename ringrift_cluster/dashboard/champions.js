// Derives each game config's sequence of champions, and the Elo gained in the last 24 hours.

import { capitalize, formatDuration, spellNumber } from "./text.js";

const DAY_MS = 86_400_000;

/**
 * Summarize a config's champions. `steps` lists them in order of promotion. `gain` is the Elo difference between the
 * current champion and the champion of 24 hours ago, or the first champion if there was none then.
 */
export function championHistory(name, models, nowMs) {
  const steps = models.filter((model) => model.games && model.promoted_at_ms).sort((a, b) => a.promoted_at_ms - b.promoted_at_ms);
  const champion = steps.findLast((model) => model.status === "champion");
  const baseline = steps.findLast((model) => model.promoted_at_ms <= nowMs - DAY_MS) ?? steps[0];
  const comparable = champion && champion !== baseline && champion.anchored === baseline.anchored;
  return {
    name, steps, champion,
    gain: comparable ? champion.elo - baseline.elo : 0,
    sinceMs: baseline ? Math.max(baseline.promoted_at_ms, nowMs - DAY_MS) : nowMs,
  };
}

export const championHistories = (configs, nowMs) => Object.entries(configs).sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true })).map(([name, models]) => championHistory(name, models, nowMs));

/**
 * Describe the period that the gain covers: "since yesterday", or a shorter period if all champions are more recent.
 */
export function describePeriod(histories, nowMs) {
  const longestMs = Math.max(...histories.map((history) => nowMs - history.sinceMs));
  return longestMs >= DAY_MS ? "since yesterday" : `in the last ${formatDuration(longestMs)}`;
}

/** Return a heading that states whether the champions are getting stronger. */
export function progressHeading(histories, nowMs) {
  const rated = histories.filter((history) => history.champion);
  if (!histories.length) return "Training has not started yet";
  if (!rated.length) return `Training has started for ${histories.length === 1 ? histories[0].name : `${spellNumber(histories.length)} configs`}, but no model is rated yet`;
  if (rated.every((history) => history.steps.length === 1 && nowMs - history.sinceMs < DAY_MS)) return `${rated.length === 1 ? `${rated[0].name} has not improved on its first model` : `${capitalize(spellNumber(rated.length))} configs have not improved on their first models`} yet`;
  const improvedCount = rated.filter((history) => history.gain > 0).length;
  const period = describePeriod(rated, nowMs);
  if (histories.length === 1) return `${rated[0].name} ${improvedCount ? "has improved" : "has not improved"} ${period}`;
  const totalText = spellNumber(histories.length);
  const subject = !improvedCount ? `None of the ${totalText}` : improvedCount < histories.length ? `${capitalize(spellNumber(improvedCount))} of ${totalText}` : totalText === "two" ? "Both" : `All ${totalText}`;
  return `${subject} configs ${improvedCount > 1 ? "have" : "has"} improved ${period}`;
}
