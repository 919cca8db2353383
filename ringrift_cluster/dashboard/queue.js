// The Queue view: key metrics, pending work items and their wait reasons, running jobs, gating matches, experiments and
// events.

import { h } from "./dom.js";
import { sparkline } from "./chart.js";
import { eventsPanel } from "./events.js";
import { experimentsPanel } from "./experiments.js";
import { gauntletsPanel } from "./gauntlets.js";
import { clusterUsage } from "./machines.js";
import { hasScope, store } from "./polling.js";
import { formatCompact, formatDuration, join, number, pluralize, shortenDigests } from "./text.js";

const MAX_JOBS = 200;

const link = (kind, name) => h("a", { href: `#${kind}/${encodeURIComponent(name)}` }, shortenDigests(name));

function queuePanel() {
  const { status, pending } = store;
  if (!status) return null;
  const { by_type: countsByType, by_status: statusCounts } = status.work_queue;
  const rows = Object.entries(countsByType).filter(([, counts]) => counts.pending || counts.running || counts.claimed).sort();
  return [
    h("h2", { id: "queue-title" }, "Queue", h("small", null, join([`${number(statusCounts.pending ?? 0)} pending`, statusCounts.failed && `${number(statusCounts.failed)} failed permanently`, `${number(statusCounts.completed ?? 0)} completed`]))),
    rows.length === 0 && h("p", { class: "empty" }, "No work items are pending or running."),
    rows.length > 0 && h("table", null,
      h("thead", null, h("tr", null, ["Type", "Running", "Pending"].map((title, n) => h("th", { scope: "col", class: n ? "number" : null }, title)))),
      h("tbody", null, rows.map(([type, counts]) => [
        h("tr", { key: type },
          h("th", { scope: "row" }, type),
          h("td", { class: "number" }, number((counts.running ?? 0) + (counts.claimed ?? 0))),
          h("td", { class: "number" }, number(counts.pending ?? 0))),
        counts.pending && store.waitReasons[type] && h("tr", { key: `${type}?`, class: "reason" },
          h("td", { colspan: 3 }, link("work", store.waitReasons[type].work), ` is waiting: ${shortenDigests(store.waitReasons[type].sentence)}`)),
      ]))),
    pending?.items.length > 0 && [
      h("h3", null, "Next in queue"),
      h("ol", { class: "next" }, pending.items.slice(0, 8).map((item) => h("li", { key: item.spec.work },
        link("work", item.spec.work), h("span", { class: "dim" }, join([item.spec.config, `priority ${item.spec.priority}`, `waiting for ${formatDuration(status.clock_ms - item.created_at_ms)}`]))))),
      pending.total > 8 && h("p", { class: "more" }, `and ${number(pending.total - 8)} more`),
    ],
  ];
}

/** Return a job's progress as [completed, target, unit], or null if the job has no target. */
export function jobProgress(job) {
  const [name, target] = Object.entries(job.total)[0] ?? [];
  return target ? [Math.min(job.counts[name] ?? 0, target), target, name] : null;
}

function jobsPanel() {
  const { status, jobs: response } = store;
  if (!status || !response) return null;
  const rows = [...response.active_jobs].sort((a, b) => a.work_type.localeCompare(b.work_type) || a.config.localeCompare(b.config) || a.granted_at_ms - b.granted_at_ms);
  return [
    h("h2", { id: "jobs-title" }, "Jobs", h("small", null, `${number(response.active_total)} running`)),
    rows.length === 0 && h("p", { class: "empty" }, "No jobs are running."),
    rows.length > 0 && h("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Running jobs" }, h("table", null,
      h("thead", null, h("tr", null, ["Job", "Node", "Progress", "Duration"].map((title) => h("th", { scope: "col", class: title === "Duration" ? "number" : null }, title)))),
      h("tbody", null, rows.slice(0, MAX_JOBS).map((job) => {
        const progress = jobProgress(job);
        return h("tr", { key: job.job },
          h("td", null, link("job", job.job), h("span", { class: "dim" }, join([job.work_type, job.config]))),
          h("td", null, link("node", job.peer)),
          h("td", null, progress ? [h("progress", { value: progress[0], max: progress[1], "aria-label": `${progress[2]} of ${job.job}` }), h("span", { class: "dim" }, `${number(progress[0])} of ${number(progress[1])} ${progress[2]}`)] : h("span", { class: "dim" }, job.actual)),
          h("td", { class: "number" }, formatDuration(status.clock_ms - (job.started_at_ms || job.granted_at_ms))));
      })))),
    response.active_total > MAX_JOBS && h("p", { class: "more" }, `and ${number(response.active_total - MAX_JOBS)} more; open a node to see all of its jobs`),
  ];
}

const mean = (values) => (values.length ? values.reduce((sum, value) => sum + value, 0) / values.length : null);
const outOfTotal = (value, total) => [number(value), h("small", null, ` of ${number(total)}`)];

/** The key metrics: [name of the history series, title, function that returns the current value]. */
const KEY_METRICS = [
  ["games_per_hour", "Games per hour", (status, values) => values.some((value) => value !== null) && formatCompact(mean(values.filter((value) => value !== null).slice(-4)))],
  ["gpus_busy", "Busy GPUs", () => clusterUsage().unit === "GPU" && outOfTotal(clusterUsage().busy, clusterUsage().total)],
  ["jobs", "Running jobs", (status) => number(Object.values(status.jobs).reduce((sum, n) => sum + n, 0))],
  ["pending", "Pending items", (status) => formatCompact(status.work_queue.by_status.pending ?? 0)],
  ["peers_alive", "Reachable nodes", (status) => outOfTotal(status.alive_peers, status.total_peers)],
];

export const metricTitle = (name) => KEY_METRICS.find(([series]) => series === name)?.[1] ?? name;

const metricTiles = () => KEY_METRICS.map(([name, title, currentValue]) => {
  const values = store.history?.series[name] ?? [];
  const value = currentValue(store.status, values);
  return value && h("a", { key: name, class: "figure", href: `#history/${name}` },
    h("span", { class: "label" }, title), h("span", { class: "value" }, value), sparkline(values, `${title} over the last 24 hours`));
});

const PANELS = { queue: queuePanel, jobs: jobsPanel, gauntlets: gauntletsPanel, experiments: experimentsPanel, events: eventsPanel };

export const queue = {
  title: "Queue",
  sources: () => ["jobs", "pending", "champions", "gauntlets", "tournaments", "abtests", "searches"],
  draw() {
    const { status } = store;
    const pendingCount = status.work_queue.by_status.pending ?? 0;
    const runningCount = Object.values(status.jobs).reduce((sum, n) => sum + n, 0);
    return [
      h("header", { class: "view-header" }, h("h1", null, `${pluralize(runningCount, "job")} running, ${pluralize(pendingCount, "work item")} pending`),
        hasScope("admin") && h("a", { class: "button", href: "#pause" }, status.paused ? "Resume …" : "Pause …")),
      h("div", { class: "figures" }, metricTiles()),
      h("div", { class: "panels" }, Object.entries(PANELS).map(([id, panel]) => {
        const content = panel();
        return content && h("section", { key: id, id, "aria-labelledby": `${id}-title` }, content);
      })),
    ];
  },
};
