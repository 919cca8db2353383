// Charts Elo against machine time for a game and its branches. A branch's line starts at the machine time that its
// parent had used when the branch started, so equal positions on the x-axis mean equal machine time.

import { h } from "./dom.js";
import { machineHoursAxis } from "./axes.js";
import { cardWidth } from "./cards.js";
import { chart, chartWithLegend } from "./chart.js";
import { branchAddress } from "./branch_groups.js";
import { championHistory, describeRatedPeriod, isRollback } from "./champions.js";
import { MIN_ELO_BAND_ROOM } from "./elo_chart.js";
import { store } from "./polling.js";
import { formatRating, margin95, pluralize } from "./text.js";

const HOUR_MS = 3_600_000;
// Number of lines that the marker shapes and colors can distinguish.
const MAX_LINES = 6;
const MAX_NAME_LENGTH = 22;
// Minimum length of the x-axis, so that a branch that has just started gets readable tick labels.
const MIN_AXIS_HOURS = 0.01;

/** Shorten a name to fit in the legend. The suffix is preserved because it distinguishes the runs of a branch. */
const truncateName = (name) => (name.length > MAX_NAME_LENGTH ? `${name.slice(0, MAX_NAME_LENGTH - 10)}…${name.slice(-9)}` : name);

const readHistory = (config) => championHistory(config, store.champions?.configs[config], store.status.clock_ms);

/**
 * Build the chart line of a config's champions. It has a step at each change of champion and ends at the machine time
 * used so far.
 */
function championLine(config, name, kind, from, until) {
  const { steps, champion } = readHistory(config);
  // Below feature level 5, the machine time at a rollback is not recorded. The line must still end with the champion.
  const periods = steps.filter((period) => period.gpu_hours !== undefined || period === champion);
  const points = periods.map((period) => ({
    x: period.gpu_hours === undefined ? until : period.gpu_hours - from, y: period.elo, error: margin95(period.stderr), ringed: isRollback(period), tooltip: describeRatedPeriod(period),
  }));
  return {
    name: truncateName(name), kind, stepped: true, until: Math.max(until, ...points.map((point) => point.x)), points: points.sort((a, b) => a.x - b.x), href: `#config/${encodeURIComponent(config)}`,
    note: champion ? `${formatRating(champion)} (95 % CI)` : "no rated champion",
  };
}

/** Chart a game and the given runs of its branches, from the start of the earliest run. */
function branchChart(parent, runs, options, draw) {
  const from = Math.min(...runs.map((run) => run.start_gpu_hours));
  const endHours = runs.map((run) => run.start_gpu_hours + run.gpu_hours - from);
  const parentLine = championLine(parent, parent, 0, from, (store.status.totals[parent]?.spent?.machine_ms ?? 0) / HOUR_MS - from);
  const to = Math.max(...endHours, parentLine.until, MIN_AXIS_HOURS);
  const lines = [parentLine, ...runs.map((run, index) => championLine(run.branch, run.branch.slice(parent.length + 1), index + 1, from, endHours[index]))];
  const hasRollback = lines.some((line) => line.points.some((point) => point.ringed && point.x >= 0));
  return [
    draw(lines, { label: `Elo by machine time for ${parent} and its branches`, from: 0, to, unit: "Elo", xAxis: machineHoursAxis, empty: "No rated champion yet", minBandRoom: MIN_ELO_BAND_ROOM, ...options }),
    hasRollback && h("p", { class: "dim" }, "A ring marks a rollback."),
  ];
}

/** Draw one chart if its lines can be distinguished, otherwise one small chart per branch. */
export function branchCharts(branches) {
  const width = cardWidth();
  const chartedRuns = ({ runs }) => [...runs].sort((a, b) => a.control - b.control).slice(0, MAX_LINES - 1);
  const [{ parent }] = branches;
  const runs = branches.length > 1 ? branches.flatMap((branch) => branch.runs.filter((run) => !run.control)) : chartedRuns(branches[0]);
  const omittedCount = branches.length > 1 ? 0 : branches[0].runs.length - runs.length;
  if (runs.length < MAX_LINES && branches.every((branch) => branch.parent === parent)) {
    return [branchChart(parent, runs, { width, height: width < 500 ? 240 : 320 }, chartWithLegend), omittedCount > 0 && h("p", { class: "dim" }, `${pluralize(omittedCount, "more run is", "more runs are")} listed in the table below.`)];
  }
  // The small charts are compared, so they share a scale.
  const periods = branches.flatMap((branch) => [branch.parent, ...chartedRuns(branch).map((run) => run.branch)]).flatMap((config) => readHistory(config).steps);
  const [low, high] = [[Math.min, -1], [Math.max, 1]].map(([extreme, sign]) => extreme(...periods.map((period) => period.elo + sign * margin95(period.stderr))));
  const columns = Math.max(Math.floor(width / 300), 1);
  return h("div", { class: "small-charts" }, branches.map((branch) => h("section", { key: `${branch.parent}.${branch.name}` },
    h("h2", null, h("a", { href: branchAddress(branch) }, branch.name), h("small", null, ` branch of ${branch.parent}`)),
    branchChart(branch.parent, chartedRuns(branch), { width: Math.floor((width + 20) / columns) - 20, height: 150, low, high }, chart))));
}
