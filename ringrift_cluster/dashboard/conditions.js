// The section that shows the conditions of an A/B test, a tournament or a gating match.

import { h } from "./dom.js";
import { join, pluralize } from "./text.js";
import { definitionList } from "./widgets.js";

const formatCommit = (commit) => commit.replace(/^([0-9a-f]{10})[0-9a-f]*/, "$1");

/** Render a test's conditions under a heading with the tag `headingTag`. `conditions` is null if none were recorded. */
export function conditionsSection(conditions, headingTag, className) {
  const section = (body) => h("section", { id: "conditions", class: className }, h(headingTag, null, "Conditions"), body);
  if (!conditions) return section(h("p", { class: "empty" }, "The conditions of this test were not recorded."));
  const { params, overridden, template, version, commit, harness, needs, command } = conditions;
  // The API omits the needs that have their default values.
  const { cpu_slots: cpuSlots = 1, gpus = 0, labels = [] } = needs;
  const paramRows = Object.entries(params).map(([name, value]) => [name, [h("code", null, value || '""'), overridden.includes(name) && " (given for this test)"]]);
  return section(definitionList([
    ...paramRows,
    ["Referee", join([`template ${template}`, version && `version ${version.slice(0, 12)}`, commit && `commit ${formatCommit(commit)}`])],
    ["Default search settings", harness],
    ["Resources per job", join([pluralize(cpuSlots, "CPU slot"), gpus && pluralize(gpus, "GPU"), ...labels])],
    ["Command", h("details", { unmanaged: true }, h("summary", null, "Show"), h("code", null, command.join(" ")))],
  ]));
}
