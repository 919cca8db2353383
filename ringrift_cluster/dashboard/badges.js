// Badges for states. Each tone has its own icon and every badge has a text, so a state never depends on color alone.

import { h, svg } from "./dom.js";

/** The states of each tone. A state has the same tone as its color in the command line. */
const STATES_BY_TONE = {
  good: "ok healthy alive ready succeeded completed passed accepted promoted champion",
  active: "running claimed starting stopping active busy leader",
  waiting: "pending queued assigned waiting",
  paused: "paused draining drained",
  warning: "blocked retrying suspect degraded inconclusive late",
  bad: "failed failing dead lost unreachable rejected expired quarantined regressed",
};
const TONES = new Map(Object.entries(STATES_BY_TONE).flatMap(([tone, states]) => states.split(" ").map((state) => [state, tone])));

/** The outline of each tone's icon in a 12 by 12 box. */
const ICONS = {
  good: "M2.5 6.5 5 9l4.5-5.5",
  active: "M4 3v6l5-3z",
  waiting: "M6 1.5a4.5 4.5 0 1 0 .01 0M6 4v2.2l1.5 1",
  paused: "M4 2.5v7M8 2.5v7",
  warning: "M6 2v4.5M6 9.5v.1",
  bad: "M3 3l6 6M9 3 3 9",
  neutral: "M3 6h6",
};

export const toneOf = (state) => TONES.get(state) ?? "neutral";
export const toneIcon = (tone) => svg("svg", { class: `icon ${tone}`, viewBox: "0 0 12 12", "aria-hidden": "true" }, svg("path", { d: ICONS[tone] }));

/** Render a state such as "running". `tone` is a key of ICONS, and is needed only for a state that is not listed above. */
export const badge = (state, text = state, tone = toneOf(state)) => h("span", { class: `badge ${tone}`, "data-state": state }, toneIcon(tone), text);
