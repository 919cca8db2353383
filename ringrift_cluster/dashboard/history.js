// The dialog that charts one metric over the last hours or days, from the history that the voters record.

import { h } from "./dom.js";
import { chart, historyPoints } from "./chart.js";
import { read } from "./api.js";
import { metricTitle } from "./queue.js";
import { formatDuration } from "./text.js";
import { chartWidth } from "./widgets.js";

const RANGES = [["1 h", 3_600, 60], ["6 h", 21_600, 120], ["24 h", 86_400, 600], ["7 days", 604_800, 3_600]];
let selectedRange = 2;

export async function historyDialog(name) {
  const [, durationS, step] = RANGES[selectedRange];
  const history = await read(`metrics/history?series=${encodeURIComponent(name)}&from=-${durationS}&step=${step}`);
  const title = metricTitle(name);
  const lines = Object.entries(history.series).map(([series, values], kind) => ({ name: metricTitle(series), kind, points: historyPoints(values, history.from, history.step) }));
  const width = Math.min(chartWidth() - 26, 820);
  return {
    title,
    body: [
      h("p", { class: "choices", role: "group", "aria-label": "Time range" }, RANGES.map(([label], index) =>
        h("button", { "aria-pressed": String(index === selectedRange), onclick: () => { selectedRange = index; dispatchEvent(new Event("hashchange")); } }, label))),
      chart(lines, { label: `${title} over time`, from: Date.now() - durationS * 1000, to: Date.now(), width, low: 0, empty: "No data in this time range" }),
      h("p", { class: "dim" }, `Each point is the mean over ${formatDuration(step * 1000)}.`),
    ],
  };
}
