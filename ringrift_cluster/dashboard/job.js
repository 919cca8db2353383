// The view of one job: its status, its logs, the other attempts of its work item, and its inputs and outputs.

import { h, table, withInlineCode } from "./dom.js";
import { recordPath } from "./api.js";
import { withWorkDefaults } from "./api_defaults.js";
import { card } from "./cards.js";
import { jobCurves } from "./curves.js";
import { artifactButton, resultsButton } from "./download.js";
import { logSection, refreshLogs } from "./job_logs.js";
import { describeWork, fullName, jobLink, workLink } from "./job_names.js";
import { jobProgress, jobStatus, markUnreachable } from "./jobs.js";
import { hasCurves, isBaselineMetric, pairMetrics, readCurvesOfJob } from "./losses.js";
import { ACTIVE_JOBS, computeAgeMs, hasScope, readCached, store, toLocalTime } from "./polling.js";
import { linesLink } from "./sweeps.js";
import { capitalize, formatBytes, formatCounts, formatDuration, formatTime, join, number, pluralize, shortenDigests } from "./text.js";
import { definitionList, link, valueList } from "./widgets.js";

const MAX_FILES = 20;
const LIVE_POLL_INTERVAL_MS = 2_000;

const isActive = (job) => ACTIVE_JOBS.split(",").includes(job.actual);
/** Return whether a user has typed an item's command, which then has no placeholders. */
const isTyped = (item) => Boolean(item?.command || item?.line);
const duration = (job) => (job.started_at_ms ? formatDuration(job.finished_at_ms ? job.finished_at_ms - job.started_at_ms + (job.gap_ms ?? 0) : computeAgeMs(job.started_at_ms)) : "");

/** Render a job's metrics. A validation value is shown beside its training value. */
function metricsTable(metrics) {
  const isLoss = ({ title }) => title.includes("loss") && !isBaselineMetric(title);
  const pairs = pairMetrics(Object.keys(metrics).sort()).sort((a, b) => isLoss(b) - isLoss(a));
  const hasValidation = pairs.some((pair) => pair.validation);
  return table(hasValidation ? ["Metric", "Value", "Validation"] : ["Metric", "Value"], pairs.map(({ title, training, validation }) =>
    [title.replaceAll("_", " "), shortenDigests(metrics[training]), ...(hasValidation ? [validation ? metrics[validation] : ""] : [])]), [1, 2]);
}

const details = (job, item) => h("div", { key: "details", class: "two" },
  card("execution", h("h2", null, "Execution"), definitionList([
    ["Work item", workLink(job.work)],
    ["Type", [job.work_type, job.config && [" · ", store.status.totals[job.config] ? link("config", job.config) : job.config]]],
    ["Node", [link("node", job.peer), job.gpus.length > 0 && `, ${pluralize(job.gpus.length, "GPU")}`]],
    ["Assigned", formatTime(toLocalTime(job.granted_at_ms))],
    ["Placement", shortenDigests(job.placed)],
    ["Duration", duration(job)],
    ["Exit code", job.exit_code && String(job.exit_code)],
    ["Restarts", job.restarts && `${number(job.restarts.count)}; last error: ${job.restarts.error}`],
    ["Checkpoint", job.resumed?.reason],
    ["Reason", job.reason && withInlineCode(job.reason)],
    ["Progress", jobProgress(job) ?? formatCounts(job.counts)],
    ["Template", !isTyped(item) && item?.spec.template],
    [isTyped(item) ? "Command" : "Command template", job.command && h("code", { class: "command" }, job.command)],
    ["Project", item?.command?.project],
    ["Parameters", item && valueList(item.spec.params)],
    ["Code version", job.version && shortenDigests(job.version)],
  ])),
  Object.keys(job.metrics).length > 0 && card("metrics", h("h2", null, "Metrics"), metricsTable(job.metrics)));

/** Render a job that the lines of a sweep share. Its own outcome and logs are only those of its last line, so it refers to the lines. */
const sharedJobView = (record, { names }) => [
  h("header", { class: "view-header" },
    h("h1", null, describeWork(record.job).name, " ", isActive(record) && jobStatus(record)),
    stopButton(record)),
  h("p", { class: "lead" }, `These lines ${isActive(record) ? "run" : "were assigned to run"} in turn on `, link("node", record.peer), ". Each line has its own status, log and results. ", linesLink(record.work_type, "Show the whole sweep"), "."),
  card("lines", h("h2", null, pluralize(names.length, "line")), h("p", null, names.map((line, index) => [index > 0 && ", ", h("a", { href: `#work/${encodeURIComponent(line)}` }, line)]))),
];

const stopButton = (record) => isActive(record) && hasScope("submit") && h("a", { class: "button danger", href: `#stop/${encodeURIComponent(record.job)}` }, "Stop job …");

const jobName = (name, isCurrent) => (isCurrent ? h("strong", { title: name }, describeWork(name).name) : jobLink(name));

/** Render the members of a job's gang. The API lists their details only for the work item's latest gang. */
function gangSection(job, latestMembers) {
  const rows = Array.from({ length: job.needs.nodes }, (_, rank) => {
    const name = rank ? `${job.gang.first_job}.r${rank}` : job.gang.first_job;
    const member = [job, ...latestMembers].find((candidate) => candidate.job === name);
    return [rank, [jobName(name, name === job.job), h("span", { class: "dim" }, member?.error.split("\n")[0])], member && link("node", member.peer), member && jobStatus(member)];
  });
  return h("section", { key: "gang", id: "gang", class: "card" },
    h("h2", null, `Gang of ${pluralize(rows.length, "node")}`, h("small", null, "each rank has its own logs, and rank 0 reports the outputs")),
    table(["Rank", "Job", "Node", "Status"], rows));
}

function attemptsSection(job, attempts, item) {
  return h("section", { id: "attempts", class: "card" },
    h("h2", null, "Attempts", item && item.grants > attempts.length && h("small", null, `the last ${number(attempts.length)} of ${number(item.grants)}`)),
    table(["Job", "Node", "Status", "Duration"], attempts.map((attempt) => [
      [jobName(attempt.job, attempt.job === job.job), h("span", { class: "dim" }, attempt.error.split("\n")[0])],
      link("node", attempt.peer), jobStatus(attempt), duration(attempt),
    ]), [3]));
}

/** Render files of the form {name, digest, note, button}. Files beyond the first MAX_FILES are behind a disclosure. */
function filesSection(id, title, files, emptyText) {
  const fileTable = (rows) => table(["File", "Download"], rows.map(({ name, digest, note, button }) => [
    [shortenDigests(name), h("span", { class: "dim" }, join([digest.slice(0, 12), note]))], button ?? artifactButton(digest, name.split("/").at(-1), "Download"),
  ]), [1]);
  return card(id, h("h2", null, title),
    files.length ? fileTable(files.slice(0, MAX_FILES)) : h("p", { class: "empty" }, emptyText),
    files.length > MAX_FILES && h("details", { unmanaged: true }, h("summary", null, pluralize(files.length - MAX_FILES, "more file")), fileTable(files.slice(MAX_FILES))));
}

function describeOutput(job, { path, digest, kind, size_bytes: sizeBytes, counts }) {
  // The archive of such a line has other lines too, so its size is not that of the line's results.
  const note = join([kind, !job.shared?.has_own_logs && formatBytes(sizeBytes), formatCounts(counts)]);
  return kind === "sweep_results" ? { name: `${job.work}.tar`, digest, note, button: resultsButton(digest, job.work, "Download") } : { name: path, digest, note };
}

export const job = {
  parentView: "jobs",
  sources: () => [],
  pollIntervalMs: (data) => data && isActive(data.job) && LIVE_POLL_INTERVAL_MS,
  async load(name, params) {
    const { job: storedRecord, work, advice, unreachable, command } = await readCached(recordPath("jobs", name), 1);
    const record = { ...storedRecord, unreachable, command };
    refreshLogs(name, isActive(record), params);
    const itemDetails = work && await readCached(recordPath("work", record.work), record.gang ? 4 : 30).catch(() => null);
    // The job itself is more recent than its copy in the cached list, and may be too old to be listed. A gang is one
    // attempt, which its rank 0 represents.
    const attempts = [...(record.gang?.rank ? [] : [record]), ...markUnreachable(itemDetails?.jobs ?? [], itemDetails?.unreachable_jobs).filter((attempt) => attempt.job !== name)].sort((a, b) => b.fence - a.fence);
    const run = record.work_type === "training" && !record.gang?.rank && readCurvesOfJob(name, isActive(record));
    return { run, job: record, advice, item: work && withWorkDefaults(work), attempts, members: markUnreachable(itemDetails?.members ?? [], itemDetails?.unreachable_jobs), names: itemDetails?.names ?? {} };
  },
  draw(name, { run, job: record, advice, item, attempts, members, names }, params) {
    // The log of a long line is in its shared job until the line has ended.
    if (item?.shares) return [...sharedJobView(record, item.shares), isActive(record) && logSection(name, params)];
    const inputs = [
      ...(item?.spec.inputs ?? []).map((input) => ({ ...input, note: names[input.digest] })),
      ...(item?.window ?? []).map((digest) => ({ name: digest, digest, note: "training window" })),
    ];
    const outputs = record.outputs.map((output) => describeOutput(record, output));
    return [
      h("header", { class: "view-header" },
        h("div", null, h("h1", null, fullName(describeWork(name)), " ", jobStatus(record)), h("p", { class: "dim" }, "Job ", h("code", null, name))),
        stopButton(record)),
      record.error && h("p", { class: "card bad error", tabindex: 0 }, join([record.error_class, record.error])),
      advice && h("p", { class: "lead" }, withInlineCode(capitalize(advice))),
      details(record, item),
      run && hasCurves(run) && jobCurves(run.response),
      record.gang && gangSection(record, members),
      logSection(name, params),
      attemptsSection(record, attempts, item),
      h("div", { class: "two" },
        filesSection("inputs", "Inputs", inputs, "The job has no input files."),
        filesSection("outputs", "Outputs", outputs, isActive(record) ? "The job has not reported any output files yet." : "The job reported no output files.")),
    ];
  },
};
