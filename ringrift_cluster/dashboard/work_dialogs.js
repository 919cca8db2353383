// Dialogs for a work item, for a job and its log, and for draining a node.

import { h, table, withInlineCode } from "./dom.js";
import { post, read, readText, recordPath } from "./api.js";
import { hasScope, store } from "./polling.js";
import { withWorkDefaults } from "./api_defaults.js";
import { jobProgress } from "./queue.js";
import { formatCounts, formatDuration, join, number, shortenDigests } from "./text.js";

const LOG_LINES = 400;

const link = (kind, name) => h("a", { href: `#${kind}/${encodeURIComponent(name)}` }, shortenDigests(name));
const ago = (ms) => (ms ? `${formatDuration((store.status?.clock_ms ?? ms) - ms)} ago` : "");

/** Render [name, value] pairs as a definition list, omitting pairs without a value. */
const definitionList = (rows) => h("dl", null, rows.filter(([, value]) => value).map(([name, value]) => [h("dt", null, name), h("dd", null, value)]));

/** Build the dialog that drains or undrains a node. */
export async function drainDialog(name, actionForm) {
  const { peer } = await read(recordPath("peers", name));
  return {
    title: peer.draining ? `Undrain ${name}` : `Drain ${name}`,
    body: [
      h("p", null, peer.draining ? `This node is drained and receives no new jobs. Reason: ${peer.drain_reason || "none given"}.` : "A drained node receives no new jobs until you undrain it. Its running jobs continue."),
      peer.draining
        ? actionForm("Undrain", (reason) => post("admin/undrain", { node_id: name, reason }))
        : actionForm("Drain", (reason) => post("admin/drain", { node_id: name, reason })),
    ],
  };
}

export async function workDialog(name, actionForm) {
  const { work: record, why, jobs } = await read(recordPath("work", name));
  const item = withWorkDefaults(record);
  const { spec, status } = item;
  const isUnfinished = ["pending", "claimed", "running"].includes(status);
  return {
    title: name,
    live: isUnfinished,
    body: [
      h("p", { class: "lead" }, withInlineCode(shortenDigests(why.sentence))),
      definitionList([
        ["Type", join([spec.work_type, spec.config])],
        ["Status", `${status}${item.finished_at_ms ? `, ${ago(item.finished_at_ms)}` : ""}`],
        ["Queued", ago(item.created_at_ms)],
        ["Priority", number(spec.priority)],
        ["Template", spec.template],
        ["Parameters", Object.entries(spec.params).map(([key, value]) => `${key}=${shortenDigests(value)}`).join("  ")],
        ["Counters", formatCounts(item.counts)],
        ["Last error", item.error_class && `${item.error_class}: ${item.reason}`],
      ]),
      jobs.length > 0 && [h("h3", null, "Jobs"), table(["Job", "Node", "Outcome"], jobs.map((job) => [link("job", job.job), link("node", job.peer), job.error || job.actual]))],
      hasScope("submit") && (isUnfinished
        ? actionForm("Cancel", (reason) => post("work/cancel", { work_id: name, reason }), { danger: true })
        : status !== "completed" && actionForm("Retry", (reason) => post("work/retry", { work_id: name, reason }))),
    ],
  };
}

export async function jobDialog(name, actionForm) {
  const [{ job }, log] = await Promise.all([
    read(recordPath("jobs", name)),
    readText(`${recordPath("jobs", name)}/log?tail=${LOG_LINES}`).catch((error) => error),
  ]);
  const live = ["pending", "starting", "running"].includes(job.actual);
  const progress = jobProgress(job);
  return {
    title: name,
    live,
    body: [
      definitionList([
        ["Work item", [link("work", job.work), ` ${join([job.work_type, job.config])}`]],
        ["Node", link("node", job.peer)],
        ["State", job.error ? `${job.actual}: ${job.error}` : job.actual],
        ["Progress", progress ? `${number(progress[0])} of ${number(progress[1])} ${progress[2]}` : formatCounts(job.counts)],
        ["Metrics", Object.entries(job.metrics).map(([key, value]) => `${key} ${value}`).join(", ")],
        ["Placement", shortenDigests(job.placed)],
      ]),
      log instanceof Error ? h("p", { class: "empty" }, `The job log is unavailable: ${log.message}`) : h("pre", { tabindex: 0, "aria-label": `Log of ${name}` }, log || "The job has produced no output yet."),
      live && hasScope("submit") && actionForm("Stop", (reason) => post("work/stop", { job: name, fence: job.fence, reason }), { danger: true }),
    ],
  };
}
