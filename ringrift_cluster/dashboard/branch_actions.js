// Dialogs to take over a branch into its parent, to undo a takeover, and to end a branch. Each action requires a
// reason.

import { h } from "./dom.js";
import { post, read } from "./api.js";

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
    describe: (name, parent) => `${parent} returns to the settings and champion that it had before it took over branch ${name}.`,
  },
  end: {
    label: "Cancel branch", danger: true, isAllowed: (statuses) => statuses.includes("running"),
    describe: (name) => `All unfinished work of ${name} is cancelled. If ${name} has several runs, all of them are stopped. No models or games are deleted.`,
  },
};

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
      ? [h("p", null, describe(name, parent)), actionForm(label, (reason) => post(`branches/${action}`, { parent, name, reason }), { danger })]
      : h("p", null, `This action is not available. Status of ${name}: ${statuses.join(", ")}.`),
  };
}
