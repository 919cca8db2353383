// Dialogs for a work item, for dismissing its alert, for stopping a job, for draining a node and for pausing a config.

import { h, table } from "./dom.js";
import { post, read, recordPath } from "./api.js";
import { withWorkDefaults } from "./api_defaults.js";
import { describeWork, fullName, jobLink, withJobLinks } from "./job_names.js";
import { jobStatus, markUnreachable, workStatus } from "./jobs.js";
import { linesLink } from "./sweeps.js";
import { capitalizeMessage, formatCounts, join, number } from "./text.js";
import { ago, definitionList, link, valueList } from "./widgets.js";

/** Build the dialog that drains or undrains a node. */
export async function drainDialog(name, actionForm) {
  const { peer } = await read(recordPath("peers", name));
  return {
    live: true,
    title: peer.draining ? `Undrain ${name}` : `Drain ${name}`,
    body: [
      h("p", null, peer.draining ? `This node is drained and receives no new jobs. Reason: ${peer.drain_reason || "none given"}.` : "A drained node receives no new jobs until you undrain it. Its running jobs continue."),
      peer.draining
        ? actionForm("Undrain node", (reason) => post("admin/undrain", { node_id: name, reason }))
        : actionForm("Drain node", (reason) => post("admin/drain", { node_id: name, reason })),
    ],
  };
}

export async function workDialog(name, actionForm) {
  const { work: record, why, jobs: attempts, members, command, unreachable_jobs: unreachableIds } = await read(recordPath("work", name));
  const item = withWorkDefaults(record);
  const { spec, status } = item;
  if (item.shares) return { title: describeWork(name).name, body: h("p", null, "Each line of a sweep is a work item of its own. ", linesLink(spec.work_type, `Show the lines of ${spec.work_type}`), ".") };
  // The latest attempt of a gang has a job on each of its nodes.
  const jobs = markUnreachable(members.length ? [...members, ...attempts.slice(1)] : attempts, unreachableIds);
  const isUnfinished = ["pending", "claimed", "running"].includes(status);
  return {
    title: [fullName(describeWork(name)), " ", isUnfinished && jobs[0]?.unreachable ? jobStatus(jobs[0]) : workStatus(status)],
    live: true,
    body: [
      h("p", { class: "lead" }, withJobLinks(capitalizeMessage(why.sentence.split("\n")[0]))),
      definitionList([
        ["ID", h("code", null, name)],
        item.line ? ["Sweep", linesLink(spec.work_type, spec.work_type)] : ["Type", join([spec.work_type, spec.config])],
        ["Queued", ago(item.created_at_ms)],
        ["Finished", ago(item.finished_at_ms)],
        ["Priority", number(spec.priority)],
        ["Command", command && h("code", { class: "command" }, command)],
        ["Project", item.command?.project],
        ["Template", !item.command && !item.line && spec.template],
        ["Parameters", valueList(spec.params)],
        ["Counters", formatCounts(item.counts)],
        ["Last error", item.error_class && h("div", { class: "error", tabindex: 0 }, `${item.error_class}: ${item.reason}`)],
      ]),
      jobs.length > 0 && [h("h3", null, "Jobs and their logs"), table(["Job", "Node", "Outcome"], jobs.map((job) => [jobLink(job.job), link("node", job.peer), [jobStatus(job), h("span", { class: "dim" }, job.error.split("\n")[0])]]))],
      // Retrying a command or a line of a sweep runs arbitrary code, which only the scope admin permits.
      isUnfinished
        ? actionForm("Cancel work item", (reason) => post("work/cancel", { work_id: name, reason }), { scope: "submit", danger: true, fields: h("p", { class: "dim" }, status === "pending" ? "Cancelling removes the item from the queue." : "Cancelling stops the job, and the item is not run again.") })
        : status !== "completed" && actionForm("Retry work item", (reason) => post("work/retry", { work_id: name, reason }), { scope: item.command || item.line ? "admin" : "submit" }),
    ],
  };
}

/** Build the dialog that dismisses the failures of the stage to which a work item belongs. */
export async function dismissDialog(name, actionForm) {
  const { spec } = withWorkDefaults((await read(recordPath("work", name))).work);
  const dismiss = async (reason) => {
    await post("work/dismiss", { config: spec.config, work_type: spec.work_type, reason });
    return "#strength";
  };
  return {
    title: `Dismiss the ${spec.work_type} failures${spec.config ? ` of ${spec.config}` : ""}`,
    body: [h("p", null, "The work items stay failed, and a new failure raises the alert again."), actionForm("Dismiss alert", dismiss, { scope: "submit" })],
  };
}

export async function stopDialog(name, actionForm) {
  const { job, work } = await read(recordPath("jobs", name));
  const effect = work?.command ? "A command that has started is not run again, so its work item fails." : "Saved results are recorded, and the remaining work is requeued.";
  const stop = async (reason) => {
    await post("work/stop", { job: name, fence: job.fence, reason });
    return `#job/${encodeURIComponent(name)}`;
  };
  return {
    title: `Stop ${fullName(describeWork(name))}`,
    body: [h("p", null, `The process is given its grace period to exit. ${effect}`), actionForm("Stop job", stop, { scope: "submit", danger: true })],
  };
}

/** Build the dialog that pauses or resumes a config. */
export async function configPauseDialog(config, actionForm) {
  const { paused, enabled, pause_reason: pauseReason } = await read(recordPath("configs", config));
  const send = (action, body) => post(`configs/${action}`, { config, ...body });
  if (paused || !enabled) {
    return {
      title: `${config} is paused`,
      body: [h("p", null, `Its pipeline starts no new jobs. Reason: ${pauseReason || "none given"}.`), actionForm(`Resume ${config}`, () => send("resume"), { needsReason: false })],
    };
  }
  return {
    title: `Pause ${config}`,
    body: [h("p", null, "Running jobs finish, and the queued work of the pipeline waits until you resume the config. Its branches pause with it. Tests and tournaments still run."), actionForm(`Pause ${config}`, (reason) => send("pause", { reason }))],
  };
}
