// The Jobs view: tables of all retained jobs and work items, which the server filters, searches, sorts and pages.

import { h } from "./dom.js";
import { withParams } from "./address.js";
import { badge } from "./badges.js";
import { jobLink, workLink } from "./job_names.js";
import { ACTIVE_JOBS, readCached } from "./polling.js";
import { findSweep, sweepSummary } from "./sweeps.js";
import { formatDuration, join, number, pluralize, shortenDigests } from "./text.js";
import { ALL, PAGE_SIZE, ago, configNames, filterBar, inputFilter, link, pagedTable, selectFilter, tabLinks } from "./widgets.js";

const JOB_STATUSES = [ALL, [ACTIVE_JOBS, "active"], ["failed,lost", "failed or lost"], ["pending", "assigned"], "starting", "running", "succeeded", "failed", "stopped", "lost"];
const WORK_STATUSES = [ALL, "pending", ["claimed", "starting"], "running", "completed", "failed", "cancelled", "expired"];

/** Return the status that the command line shows for a job's record or table row. */
export function getJobStatus({ actual, status = actual, replaced, unreachable, desired }) {
  if (replaced) return "replaced";
  if (unreachable) return "unreachable";
  return desired === "stop" && ACTIVE_JOBS.split(",").includes(status) ? "stopping" : status;
}

/** Render a job's status. The API calls an assigned job "pending", which users would mistake for a queued item. */
export const jobStatus = (job) => badge(getJobStatus(job), getJobStatus(job).replace("pending", "assigned"));

/** Return job records with the `unreachable` field that a table row has. */
export const markUnreachable = (records, unreachableIds = []) => records.map((job) => ({ ...job, unreachable: unreachableIds.includes(job.job) }));
export const workStatus = (status) => badge(status, status === "claimed" ? "starting" : status);

/** Render a job's progress toward its first target, or return null if the job has no target. */
export function jobProgress({ job, counts, total }) {
  const [name, target] = Object.entries(total)[0] ?? [];
  if (!target) return null;
  const completed = Math.min(counts[name] ?? 0, target);
  return [h("progress", { value: completed, max: target, "aria-label": `${name} of ${job}` }), h("span", { class: "dim" }, `${number(completed)} of ${number(target)} ${name}`)];
}

const message = (text) => text && h("span", { class: "dim" }, shortenDigests(text));
/** On a narrow screen, the config is below the name instead of in a column. */
const configNote = ({ config }) => h("span", { class: "dim narrow-only" }, config);
const TYPE_AND_CONFIG = [
  { title: "Config", sort: "config", optional: true, cell: (row) => h("span", { class: "status" }, row.config) },
  { title: "Type", sort: "work_type", optional: true, cell: (row) => row.work_type },
];
const JOB_COLUMNS = [
  { title: "Job", sort: "job", cell: (row) => [jobLink(row.job), configNote(row), message(row.error)] },
  { title: "Status", sort: "status", cell: (row) => [jobStatus(row), getJobStatus(row) === "running" && jobProgress(row)] },
  ...TYPE_AND_CONFIG,
  { title: "Node", sort: "node", optional: true, cell: (row) => link("node", row.node) },
  { title: "Duration", sort: "duration", numeric: true, optional: true, cell: (row) => (row.duration_ms || row.status === "succeeded" ? formatDuration(row.duration_ms) : "–") },
  { title: "Assigned", sort: "age", numeric: true, optional: true, cell: (row) => ago(row.granted_at_ms) },
];
const WORK_COLUMNS = [
  { title: "Work item", sort: "work_id", cell: (row) => [workLink(row.work_id), configNote(row), message(row.reason)] },
  { title: "Status", sort: "status", cell: (row) => workStatus(row.status) },
  ...TYPE_AND_CONFIG,
  { title: "Priority", sort: "priority", numeric: true, optional: true, cell: (row) => number(row.priority) },
  { title: "Attempts", sort: "attempts", numeric: true, optional: true, cell: (row) => number(row.attempts) },
  { title: "Queued", sort: "age", numeric: true, optional: true, cell: (row) => ago(row.created_at_ms) },
];

const readTable = (path) => (_, params) => readCached(withParams(path, { ...params, limit: PAGE_SIZE }), 4, 14);

function header(viewName, title, { text, work_type: workType, config }) {
  const tab = (name, tabTitle) => [withParams(`#${name}`, { text, work_type: workType, config }), tabTitle, name === viewName];
  return h("header", { class: "view-header" }, h("h1", null, title), tabLinks([tab("jobs", "Jobs"), tab("items", "Work items")]));
}

const commonFilters = (params, statuses, workTypes) => [
  inputFilter("Search", "text", params, { placeholder: "ID or error message" }),
  selectFilter("Status", "status", params, statuses),
  selectFilter("Type", "work_type", params, [ALL, ...workTypes]),
  selectFilter("Config", "config", params, [ALL, ...configNames()]),
];

export const jobs = {
  title: "Jobs",
  sources: () => [],
  load: readTable("search/jobs"),
  draw: (_, response, params) => [
    header("jobs", pluralize(response.total, "job"), params),
    h("p", { class: "dim" }, "A job is one attempt to run a work item on a node. Select a job to see its logs."),
    filterBar(commonFilters(params, JOB_STATUSES, response.work_types), inputFilter("Node", "node", params, { placeholder: "Full name" })),
    pagedTable("Jobs", JOB_COLUMNS, response, params, { defaultSort: "age", rowKey: "job" }),
  ],
};

export const items = {
  parentView: "jobs",
  sources: () => ["sweeps"],
  load: readTable("search/work"),
  draw: (_, response, params) => [
    header("items", join([pluralize(response.total, "work item"), params.test_id && `test ${params.test_id}`]), params),
    h("p", { class: "dim" }, "Select a work item to see why it is waiting or failed, and to cancel or retry it."),
    sweepSummary(findSweep(params.work_type)),
    filterBar(commonFilters(params, WORK_STATUSES, response.work_types)),
    pagedTable("Work items", WORK_COLUMNS, response, params, { defaultSort: "age", rowKey: "work_id" }),
  ],
};
