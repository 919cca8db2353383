// The Queue view: key metrics, pending work items and their wait reasons, active jobs, experiments and events.

import { h, table } from "./dom.js";
import { withParams } from "./address.js";
import { sparkline } from "./chart.js";
import { eventsPanel } from "./events.js";
import { experimentsPanel } from "./experiments.js";
import { jobLink, withJobLinks, workLink } from "./job_names.js";
import { getJobStatus, jobProgress, jobStatus } from "./jobs.js";
import { ACTIVE_JOBS, hasScope, store } from "./polling.js";
import { sweepsPanel } from "./sweeps.js";
import { formatCompact, formatDuration, join, number, pluralize } from "./text.js";
import { link, loading } from "./widgets.js";

const MAX_NEXT_ITEMS = 8;
const COUNTED_STATUSES = { running: "Running", claimed: "Starting", pending: "Pending" };

const itemsLink = (filters, text) => h("a", { href: withParams("#items", filters) }, text);

function queuePanel() {
  const { status, pending } = store;
  if (!status) return null;
  const { by_type: countsByType, by_status: statusCounts } = status.work_queue;
  const rows = Object.entries(countsByType).filter(([, counts]) => counts.pending || counts.running || counts.claimed).sort();
  return [
    h("h2", { id: "work-items-title" }, "Work items", ["pending", "failed", "completed"].map((name) => h("small", null, itemsLink({ status: name }, `${number(statusCounts[name] ?? 0)} ${name}`)))),
    rows.length === 0 && h("p", { class: "empty" }, "No work items are pending or running."),
    rows.length > 0 && h("table", null,
      h("thead", null, h("tr", null, ["Type", ...Object.values(COUNTED_STATUSES)].map((title, n) => h("th", { scope: "col", class: n ? "number" : null }, title)))),
      h("tbody", null, rows.map(([type, counts]) => [
        h("tr", { key: type },
          h("th", { scope: "row" }, type),
          Object.keys(COUNTED_STATUSES).map((name) => h("td", { class: "number" }, counts[name] ? itemsLink({ status: name, work_type: type }, number(counts[name])) : 0))),
        counts.pending > 0 && store.waitReasons[type] && h("tr", { key: `${type}?`, class: "reason" },
          h("td", { colspan: 4 }, workLink(store.waitReasons[type].work, { withConfig: true }), " is waiting: ", withJobLinks(store.waitReasons[type].sentence))),
      ]))),
    pending?.items.length > 0 && [
      h("h3", null, "Next in queue"),
      h("ol", { class: "next" }, pending.items.slice(0, MAX_NEXT_ITEMS).map((item) => h("li", { key: item.spec.work },
        workLink(item.spec.work), h("span", { class: "dim" }, join([item.spec.config, `priority ${item.spec.priority}`, `waiting for ${formatDuration(status.clock_ms - item.created_at_ms)}`]))))),
      pending.total > MAX_NEXT_ITEMS && h("p", { class: "more" }, itemsLink({ status: "pending", sort: "priority", descending: true }, `and ${number(pending.total - MAX_NEXT_ITEMS)} more`)),
    ],
  ];
}

function jobsPanel() {
  const { rows, total } = store.jobs ?? {};
  return [
    h("h2", { id: "active-jobs-title" }, "Active jobs", h("small", null, h("a", { href: "#jobs?status=failed,lost" }, "Failed jobs"))),
    !rows ? loading() : rows.length === 0 ? h("p", { class: "empty" }, "No jobs are active.") : table(["Job", "Node", "Progress", "Duration"], rows.map((job) => [
      [jobLink(job.job), h("span", { class: "dim" }, job.config || job.work_type)], link("node", job.node),
      (getJobStatus(job) === "running" && jobProgress(job)) || jobStatus(job), job.duration_ms ? formatDuration(job.duration_ms) : "–",
    ]), [3]),
    total > rows?.length && h("p", { class: "more" }, h("a", { href: withParams("#jobs", { status: ACTIVE_JOBS }) }, `and ${number(total - rows.length)} more`)),
  ];
}

const mean = (values) => (values.length ? values.reduce((sum, value) => sum + value, 0) / values.length : null);
const outOfTotal = (value, total) => [number(value), h("small", null, ` of ${number(total)}`)];

/** The key metrics: [name of the history series, title, function that returns the current value]. */
const KEY_METRICS = [
  ["games_per_hour", "Games per hour (last hour)", (status, values) => values.some((value) => value !== null) && formatCompact(mean(values.filter((value) => value !== null).slice(-4)))],
  ["gpus_busy", "Allocated GPUs", () => store.nodes?.summary.capacity.unit === "GPU" && outOfTotal(store.nodes.summary.capacity.allocated, store.nodes.summary.capacity.total)],
  ["jobs", "Active jobs", (status) => number(Object.values(status.jobs).reduce((sum, n) => sum + n, 0))],
  ["pending", "Pending items", (status) => formatCompact(status.work_queue.by_status.pending ?? 0)],
  ["peers_alive", "Reachable nodes", (status) => outOfTotal(status.alive_peers, status.total_peers)],
];

export const metricTitle = (name) => (KEY_METRICS.find(([series]) => series === name)?.[1] ?? name).replace(" (last hour)", "");

const metricTiles = () => KEY_METRICS.map(([name, title, currentValue]) => {
  const values = store.history?.series[name] ?? [];
  const value = currentValue(store.status, values);
  return value && h("a", { key: name, class: "card figure", href: `#history/${name}` },
    h("span", { class: "label" }, title), h("span", { class: "value" }, value), sparkline(values, `${title} over up to 24 hours`));
});

const PANELS = { "work-items": queuePanel, "active-jobs": jobsPanel, sweeps: sweepsPanel, experiments: experimentsPanel, events: eventsPanel };

export const queue = {
  title: "Queue",
  sources: () => ["history", "events", "jobs", "pending", "sweeps", "tournaments", "searches"],
  draw() {
    const { status } = store;
    const { pending = 0, claimed = 0, running = 0 } = status.work_queue.by_status;
    return [
      h("header", { class: "view-header" }, h("h1", null, `${pluralize(running, "work item")} running, ${number(claimed)} starting, ${number(pending)} pending`),
        hasScope("admin") && h("a", { class: "button", href: "#pause" }, status.paused ? "Resume the cluster …" : "Pause the cluster …")),
      h("div", { class: "figures" }, metricTiles()),
      h("div", { class: "panels" }, Object.entries(PANELS).map(([id, panel]) => {
        const content = panel();
        return content && h("section", { key: id, id, class: "card", "aria-labelledby": `${id}-title` }, content);
      })),
    ];
  },
};
