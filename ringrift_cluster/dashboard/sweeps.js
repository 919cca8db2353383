// The progress of sweeps, and the dialog that retries a sweep's failed lines.

import { h, table } from "./dom.js";
import { withParams } from "./address.js";
import { post, read } from "./api.js";
import { hasScope, store } from "./polling.js";
import { number, pluralize } from "./text.js";
import { ago } from "./widgets.js";

const MAX_SHOWN_SWEEPS = 8;
/** The statuses that are listed beside the completed lines: [title, statuses]. The lines of a shared job wait as "claimed". */
const OTHER_STATUSES = [["failed", "failed"], ["cancelled", "cancelled"], ["running", "claimed,running"], ["pending", "pending"]];

export const findSweep = (name) => store.sweeps?.sweeps.find((sweep) => sweep.work_type === name);
const countLines = ({ by_status: counts }, statuses = Object.keys(counts)) => statuses.reduce((sum, status) => sum + (counts[status] ?? 0), 0);
export const linesLink = (name, text, status) => h("a", { href: withParams("#items", { work_type: name, status }) }, text);

function progress(sweep) {
  const [completed, total] = [countLines(sweep, ["completed"]), countLines(sweep)];
  const others = OTHER_STATUSES.map(([title, status]) => [title, status, countLines(sweep, status.split(","))]).filter(([, , count]) => count);
  return h("div", { class: "sweep-progress" },
    h("progress", { value: completed, max: total, "aria-label": `Completed lines of ${sweep.work_type}` }),
    h("span", null, `${number(completed)} of ${pluralize(total, "line")} completed`,
      others.map(([title, status, count]) => [", ", linesLink(sweep.work_type, `${number(count)} ${title}`, status)])));
}

// A retry runs arbitrary code, which only the scope admin permits.
const retryButton = (name) => hasScope("admin") && h("a", { class: "button", href: `#retry-sweep/${encodeURIComponent(name)}` }, "Retry failed lines …");

/** Render the progress of one sweep above the list of its lines or jobs. */
export const sweepSummary = (sweep) => sweep && h("section", { key: "sweep", id: "sweep", class: "card sweep-summary", "aria-label": `Sweep ${sweep.work_type}` },
  progress(sweep), sweep.by_status.failed > 0 && retryButton(sweep.work_type));

export function sweepsPanel() {
  const sweeps = store.sweeps?.sweeps ?? [];
  const sweepTable = (rows) => table(["Sweep", "Progress"], rows.map((sweep) => [
    [linesLink(sweep.work_type, sweep.work_type), sweep.finished_at_ms > 0 && h("span", { class: "dim" }, `ended ${ago(sweep.finished_at_ms)}`)], progress(sweep),
  ]));
  return sweeps.length > 0 && [
    h("h2", { id: "sweeps-title" }, "Sweeps"),
    sweepTable(sweeps.slice(0, MAX_SHOWN_SWEEPS)),
    sweeps.length > MAX_SHOWN_SWEEPS && h("details", { unmanaged: true }, h("summary", null, pluralize(sweeps.length - MAX_SHOWN_SWEEPS, "more sweep")), sweepTable(sweeps.slice(MAX_SHOWN_SWEEPS))),
  ];
}

export async function retrySweepDialog(name, actionForm) {
  const failedCount = countLines(await read(withParams("work_progress", { work_type: name })), ["failed"]);
  const retry = async (reason) => {
    const { retried, skipped, problem } = await post("sweeps/retry", { work_type: name, reason });
    if (skipped) throw new Error(`${number(skipped)} of ${pluralize(retried + skipped, "line")} could not be retried: ${problem}`);
    return withParams("#items", { work_type: name });
  };
  return {
    live: true,
    title: `Retry the failed lines of ${name}`,
    body: failedCount
      ? [h("p", null, `${pluralize(failedCount, "failed line")} will run again. The other lines stay as they are.`), actionForm("Retry failed lines", retry)]
      : h("p", null, "No line of this sweep has failed."),
  };
}
