// Groups experiment branches under their parent config. The cluster stores each branch as a separate config, but
// the dashboard does not list it as a separate game.

import { h } from "./dom.js";
import { pluralize } from "./text.js";

/** Look up a config in `status.branches`. Return {parent, name, running}, or null if the config is not a branch. */
const findBranch = (branches, config) => (Object.hasOwn(branches, config) ? branches[config] : null);

export const isGame = (config, branches) => !findBranch(branches, config);
export const parentGame = (config, branches) => findBranch(branches, config)?.parent ?? config;

/** Return the names of a game's branches as {running, finished}. A branch with several runs is listed once. */
export function branchNames(game, branches) {
  const isRunningByName = new Map();
  for (const run of Object.values(branches)) if (run.parent === game) isRunningByName.set(run.name, isRunningByName.get(run.name) || run.running);
  const names = [...isRunningByName.keys()];
  return { running: names.filter((name) => isRunningByName.get(name)), finished: names.filter((name) => !isRunningByName.get(name)) };
}

/**
 * Group rows by game as {game, branches, rows}. Each game's own group is followed by one group for all its branches.
 */
export function groupByGame(rows, branches) {
  return [...Map.groupBy(rows, (row) => parentGame(row.config, branches))].flatMap(([game, gameRows]) =>
    [false, true].map((isBranchGroup) => ({ game, branches: isBranchGroup, rows: gameRows.filter((row) => isGame(row.config, branches) !== isBranchGroup) }))).filter((group) => group.rows.length);
}

export const branchesAddress = (game) => `#branches/${encodeURIComponent(game)}`;
export const branchAddress = ({ parent, name }) => `${branchesAddress(parent)}/${encodeURIComponent(name)}`;

/** Return a link such as "2 running branches of hex8_2p", or null if the game has no branches. */
export function branchesLink(game, branches, gameLabel = "this config") {
  const { running, finished } = branchNames(game, branches);
  if (!running.length && !finished.length) return null;
  return h("a", { href: branchesAddress(game) }, running.length ? `${pluralize(running.length, "running branch", "running branches")} of ${gameLabel}` : `${pluralize(finished.length, "finished branch", "finished branches")} of ${gameLabel}`);
}
