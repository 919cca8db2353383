// The Nodes view: a table of all nodes that the server searches, sorts and pages.

import { h } from "./dom.js";
import { withParams } from "./address.js";
import { badge } from "./badges.js";
import { formatMoney } from "./cost.js";
import { withJobLinks } from "./job_names.js";
import { computeAgeMs, readCached, store } from "./polling.js";
import { formatDuration, formatList, join, number, pluralize } from "./text.js";
import { ALL, PAGE_SIZE, filterBar, inputFilter, link, pagedTable, selectFilter } from "./widgets.js";

const STATES = { busy: "busy", partly_idle: "partly idle", idle: "idle", no_capacity: "accepts no jobs", unschedulable: "unschedulable", unreachable: "unreachable", left: "left" };
// Maximum number of idle nodes whose reason is fetched. The other idle nodes usually have the same reason.
const MAX_IDLE_REASONS = 6;
// The age from which the view states how old the server's cached table is.
const NOTABLE_AGE_MS = 5_000;

export const nodeBadge = ({ state }) => badge(state, STATES[state], { partly_idle: "active", unschedulable: "warning" }[state]);
export const capacityUnit = (row) => (row.gpus ? "GPU" : "CPU slot");
export const formatHourlyPrice = (row) => (row.price === null ? "" : `${formatMoney(row.price)} per hour`);
export const allocationHeading = ({ total, allocated, unit }) => (total ? `${number(allocated)} of ${pluralize(total, unit)} allocated` : "No nodes accept jobs");

/** Describe the measured utilization, and the capacity that is allocated but cannot be in use. */
export const describeUtilization = ({ utilization, starting, unreachable, unit }) => join([
  utilization !== null && `Measured GPU utilization: ${utilization} %`,
  starting > 0 && `${pluralize(starting, unit)} allocated to jobs that have not started`,
  unreachable > 0 && `${pluralize(unreachable, unit)} on unreachable nodes`,
]);

function nameCell({ node_id: name, labels, ephemeral }) {
  const { leader_id: leader, voters } = store.status;
  return [link("node", name), h("span", { class: "dim" }, join([leader === name ? "leader" : voters.includes(name) && "voter", ephemeral && "ephemeral", ...labels]))];
}

function activityCell({ jobs, reason }) {
  const summaries = Object.entries(jobs).map(([kind, count]) => (count > 1 ? `${count} × ${kind}` : kind));
  return [formatList(summaries, 3), reason && h("span", { class: "dim" }, withJobLinks(reason))];
}

const allocationCell = (row) => row.capacity > 0 && [
  h("span", { class: "status" }, `${number(row.allocated)} of ${number(row.capacity)}`),
  row.unusable > 0 && h("span", { class: "dim" }, `${number(row.unusable)} drained or faulty`),
];

const formatPercent = (value) => (typeof value === "number" ? `${Math.round(value)} %` : "–");
const describeAccounts = (accounts) => join(Object.entries(accounts ?? {}).map(([name, share]) => Math.round(share) > 0 && `${name.replaceAll("_", " ")} ${formatPercent(share)}`));
const usefulCell = ({ machine_time: accounts }) => h("span", { class: "status", title: describeAccounts(accounts) }, formatPercent(accounts?.programs));
const loadCell = (row, className = "") => [["CPU", row.cpu_percent], ["memory", row.memory_percent], ["disk", row.disk_percent]]
  .map(([name, percent]) => typeof percent === "number" && h("span", { class: `dim status ${className}` }, `${name} ${formatPercent(percent)}`));

const COLUMNS = [
  { title: "Node", sort: "node_id", cell: nameCell },
  { title: "State", sort: "state", cell: (row) => [nodeBadge(row), loadCell(row, "narrow-only")] },
  { title: "Allocated", sort: "allocated", numeric: true, cell: allocationCell },
  { title: "Utilization", sort: "utilization", numeric: true, optional: true, cell: (row) => formatPercent(row.utilization) },
  { title: "Useful", numeric: true, optional: true, cell: usefulCell },
  { title: "Load", optional: true, cell: (row) => loadCell(row) },
  { title: "Activity", optional: true, cell: activityCell },
  { title: "Hardware", sort: "hardware", optional: true, cell: (row) => h("span", { class: "status" }, row.hardware) },
  { title: "Release", sort: "release", optional: true, cell: (row) => row.release },
  { title: "Price per hour", sort: "price", numeric: true, optional: true, cell: (row) => (row.price === null ? "–" : formatMoney(row.price)) },
];

export const nodes = {
  title: "Nodes",
  sources: () => [],
  load: (_, params) => readCached(withParams("search/nodes", { ...params, limit: PAGE_SIZE, explain: MAX_IDLE_REASONS }), 9, 30),
  draw(_, response, params) {
    const { capacity, by_state: counts, at_ms: atMs, machine_time: accounts } = response.summary;
    const ageMs = computeAgeMs(atMs);
    return [
      h("h1", null, allocationHeading(capacity)),
      h("p", { class: "dim" }, join([describeUtilization(capacity), ageMs > NOTABLE_AGE_MS && `updated ${formatDuration(ageMs)} ago`])),
      accounts && h("p", { class: "dim" }, `Last 10 minutes: ${describeAccounts(accounts)}`),
      filterBar(
        inputFilter("Search", "text", params, { placeholder: "Name, GPU, label or config" }),
        selectFilter("State", "state", params, [ALL, ...Object.entries(STATES).map(([state, title]) => [state, `${title} (${number(counts[state] ?? 0)})`])])),
      pagedTable("Nodes", COLUMNS, response, params, { defaultSort: "node_id", rowKey: "node_id" }),
    ];
  },
};
