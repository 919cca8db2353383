// Dialogs to start an experiment branch, to promote it into its parent, to roll that back, and to cancel it.

import { h, withInlineCode } from "./dom.js";
import { post, read } from "./api.js";
import { branchAddress, isGame } from "./branch_groups.js";
import { store } from "./polling.js";
import { shortenDigests } from "./text.js";
import { configNames, definitionList, tabLinks } from "./widgets.js";

// The API requires a reason for these actions. The command line has the same default.
const DEFAULT_REASON = "requested by an operator";

/**
 * The actions, keyed by their URL segment. `isAllowed` checks the statuses of the runs, and `describe` explains the
 * effect.
 */
const ACTIONS = {
  "take-over": {
    label: "Promote branch", danger: false, isAllowed: (statuses) => !statuses.includes("taken over"),
    describe: (name, parent) => `${parent} continues training with the settings, champion and games of branch ${name}. You can roll this back.`,
  },
  "take-back": {
    label: "Roll back branch", danger: false, isAllowed: (statuses) => statuses.includes("taken over"),
    describe: (name, parent) => `${parent} returns to the settings and champion that it had before branch ${name} was promoted.`,
  },
  end: {
    label: "Cancel branch", danger: true, isAllowed: (statuses) => statuses.includes("running"),
    describe: (name) => `All unfinished work of ${name} is cancelled. If ${name} has several runs, all of them are stopped. No models or games are deleted.`,
  },
};

/** Warn unless the result of the experiment supports a promotion. */
function evidenceWarning({ readings: [comparison], parent, result, verdict, next }) {
  if (result === "passed") return null;
  return h("p", { class: "warning" }, withInlineCode(shortenDigests([`No verdict shows that this branch is better than ${parent}.`, verdict ? `Verdict: ${verdict}.` : comparison?.sentence, next].filter(Boolean).join(" "))));
}

export async function branchActionDialog(address, actionForm) {
  const [action, parent, name] = address.split("/");
  const { branches } = await read(`branches?${new URLSearchParams({ config: parent, name })}`);
  const branch = branches.find((candidate) => candidate.name === name) ?? branches[0];
  if (!branch || !Object.hasOwn(ACTIONS, action)) throw new Error(`${parent} has no branch named ${name}`);
  const runs = branch.name === name ? branch.runs : branch.runs.filter((run) => run.branch === `${parent}.${name}`);
  const statuses = [...new Set(runs.map((run) => run.status))];
  const { label, danger, isAllowed, describe } = ACTIONS[action];
  return {
    title: `${label}: ${name}`,
    body: isAllowed(statuses)
      ? [h("p", null, describe(name, parent)), action === "take-over" && evidenceWarning(branch), actionForm(label, (reason) => post(`branches/${action}`, { parent, name, reason }), { danger, defaultReason: DEFAULT_REASON })]
      : h("p", null, `Status of ${name}: ${statuses.join(", ").replace("taken over", "promoted")}.`),
  };
}

/** Flatten nested settings into [field path, value] pairs. */
const flattenSettings = (value, prefix = "") => Object.entries(value).flatMap(([name, child]) =>
  (child && typeof child === "object" && !Array.isArray(child) ? flattenSettings(child, `${prefix}${name}.`) : [[prefix + name, typeof child === "string" ? child : JSON.stringify(child)]]));

/** Parse lines of the form FIELD=VALUE. Throws an Error for any other line, and for a repeated field. */
function parseChanges(text) {
  const changes = new Map();
  for (const line of text.split("\n").map((rawLine) => rawLine.trim()).filter(Boolean)) {
    const [, field, value] = /^([^=\s]+)\s*=\s*(.*)$/.exec(line) ?? [];
    if (!field) throw new Error(`invalid change "${line}"; expected FIELD=VALUE`);
    if (changes.has(field)) throw new Error(`${field} is changed twice; remove one of the lines`);
    changes.set(field, value);
  }
  return Object.fromEntries(changes);
}

export async function startBranchDialog(requestedParent, actionForm) {
  const games = configNames().filter((name) => isGame(name, store.status.branches) && !store.status.evaluation_only_configs.includes(name));
  const parent = requestedParent || games[0];
  if (!parent) throw new Error("There is no config to branch from yet.");
  const { value: settings } = await read(`settings/config/${encodeURIComponent(parent)}`);
  const start = async (_, { name, changes, hours, runs }) => {
    await post("branches/start", { parent, name, changes: parseChanges(changes), gpu_hours: Number(hours), runs: Number(runs) });
    return branchAddress({ parent, name });
  };
  return {
    title: `Start a branch of ${parent}`,
    body: [
      games.length > 1 && tabLinks(games.map((name) => [`#start-branch/${encodeURIComponent(name)}`, name, name === parent])),
      h("p", null, "The branch trains in parallel with its parent, starting from the same champion."),
      actionForm("Start branch", start, { needsReason: false, fields: [
        h("label", null, "Name", h("input", { name: "name", required: true, autocomplete: "off" })),
        h("label", null, "Changed settings, one FIELD=VALUE per line", h("textarea", { name: "changes", rows: 3, required: true, placeholder: "training.stage.params.learning_rate=0.002" })),
        h("label", null, "Budget per run in machine hours (0: no limit)", h("input", { name: "hours", type: "number", min: 0, step: "any", value: 0, required: true })),
        h("label", null, "Runs", h("input", { name: "runs", type: "number", min: 1, value: 1, required: true })),
      ] }),
      h("details", { unmanaged: true }, h("summary", null, `Settings of ${parent}`), definitionList(flattenSettings(settings))),
    ],
  };
}
