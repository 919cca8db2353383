// The Branches view: experiments that train a config with different settings, their results and their machine time.
//
// The URL can select a game, or a game and one of its branches. A single branch is shown with all its runs.

import { h, table, withInlineCode } from "./dom.js";
import { withParams } from "./address.js";
import { badge } from "./badges.js";
import { branchCharts } from "./branch_curves.js";
import { branchAddress, branchesAddress } from "./branch_groups.js";
import { formatMoney } from "./cost.js";
import { hasScope, readCached } from "./polling.js";
import { testAddress } from "./test_table.js";
import { capitalize, formatList, join, margin95, number, pluralize, shortenDigests, signed, spellNumber } from "./text.js";

const MAX_BRANCHES = 50;
const MAX_LINKS = 4;

const formatHours = (value) => value.toLocaleString("en", { maximumSignificantDigits: 3 });
const sum = (runs, field) => runs.reduce((total, run) => total + (run[field] ?? 0), 0);
/** Return a run's name without the prefix of its parent config. */
const runName = (branch, run) => run.branch.slice(branch.parent.length + 1);

/** Describe the machine time and the cost of some runs, such as "12 of 40 machine hours · USD 6.00". */
export function describeUsage(runs) {
  const budgetHours = sum(runs, "promised_gpu_hours");
  const hours = `${formatHours(sum(runs, "gpu_hours"))}${budgetHours ? ` of ${formatHours(budgetHours)}` : ""} machine hours`;
  return join([hours, Number.isFinite(runs[0].cents) && formatMoney(sum(runs, "cents"))]);
}

const getRunStatus = ({ status, paused }) => (paused ? "paused" : status.replace("taken over", "promoted"));
const statusBadges = ({ runs }) => [...new Set(runs.map(getRunStatus))].map((status) => [" ", badge(status)]);

/** Return the distinct settings in which a branch differs from its parent, as {field, value, parent}. */
export const differences = ({ runs }) => [...new Map(runs.flatMap((run) => run.differences).map((difference) => [`${difference.field}=${difference.value}`, difference])).values()];

/** Return the server's conclusion about a branch, or the next step if there is no comparison yet. */
const conclusion = (branch) => branch.readings[0]?.sentence ?? branch.next;
const isVerdictWithheld = ({ verdict, result }) => Boolean(verdict) && ["abandoned", "cancelled"].includes(result);
const formatParentValues = ({ parent, parent_later: later = [] }) => [parent, ...later].map((value) => shortenDigests(value) || "not set").join(", then ");

const verdictLine = ({ verdict, test, outside_changes: changes }) => [(verdict || test) && h("p", { class: "verdict" },
  verdict && [h("strong", null, `Verdict: ${verdict}`), test && " · "], test && h("a", { href: testAddress({ kind: "ab", test_id: test }) }, verdict ? "Show the test" : "Show the deciding test")),
changes.filter((change) => !verdict.includes(change)).map((change) => h("p", { class: "warning" }, `During the experiment, ${change}.`))];

/** Split a conclusion into its first sentence, which ends with statistics in parentheses, and the remaining text. */
function splitFirstSentence(text) {
  const [, first, rest] = /^(.*?\))\.(?: (.*))?$/s.exec(text) ?? [null, text.replace(/\.$/, ""), ""];
  return [first, rest ?? ""];
}

/**
 * Return the heading for a list of branches. If any branch is significantly better than its parent, this is the
 * conclusion about the best one. The heading never claims more than the comparisons show.
 */
export function branchesHeading(branches, game, hasOlderBranches = false) {
  if (!branches.length) return game ? `${game} has no experiment branches` : "No experiment branches";
  if (branches.length === 1 && isVerdictWithheld(branches[0])) return `${branches[0].name} has no verdict`;
  if (branches.length === 1) return withInlineCode(shortenDigests(splitFirstSentence(conclusion(branches[0]))[0]));
  const withVerdict = (verdict) => branches.filter(({ verdict: finalVerdict, readings: [comparison] }) => (finalVerdict || (comparison?.about === "settings" && comparison.verdict)) === verdict);
  const better = withVerdict("better").sort((a, b) => b.readings[0].low - a.readings[0].low);
  if (better.length) return shortenDigests(splitFirstSentence(conclusion(better[0]))[0]);
  const countText = `${hasOlderBranches ? "latest " : ""}${spellNumber(branches.length)} branches`;
  return withVerdict("worse").length === branches.length || branches.every(({ verdict }) => /^(worse|no difference)/.test(verdict)) ? `None of the ${countText} learns better than its parent` : `Inconclusive: none of the ${countText} is significantly better than its parent`;
}

/** Render the action buttons for a branch, or for one of its runs. */
function actionButtons(branch, run = null) {
  if (!hasScope("admin")) return null;
  const runs = run ? [run] : branch.runs.filter((candidate) => !candidate.control);
  const button = (title, action) => h("a", { class: action === "end" ? "button danger" : "button", href: `#branch/${action}/${[branch.parent, run ? runName(branch, run) : branch.name].map(encodeURIComponent).join("/")}` }, title);
  const isTakenOver = runs.some((candidate) => candidate.status === "taken over");
  return h("div", { class: "actions" },
    isTakenOver ? button("Roll back …", "take-back") : !run?.control && !isVerdictWithheld(branch) && button("Promote …", "take-over"),
    (run ? run.status === "running" : branch.running) && button(run ? "Cancel run …" : "Cancel branch …", "end"));
}

const modelLink = (run) => (run.champion ? h("a", { href: `#model/${run.champion}` }, `g${run.generation}`) : "none yet");

function championLinks(runs) {
  const linkedRuns = runs.slice(0, MAX_LINKS);
  return [runs.length === 1 ? "champion " : "champions ", linkedRuns.map((run, index) => [index > 0 && ", ", modelLink(run)]), runs.length > linkedRuns.length && ` and ${number(runs.length - linkedRuns.length)} more`];
}

const progressBar = (runs, name) => {
  const budgetHours = sum(runs, "promised_gpu_hours");
  return budgetHours > 0 && h("progress", { value: Math.min(sum(runs, "gpu_hours"), budgetHours), max: budgetHours, "aria-label": `Machine time of ${name}` });
};

function branchListItem(branch, game) {
  const { runs, name, parent } = branch;
  const experimentRuns = runs.filter((run) => !run.control);
  return h("li", { key: `${parent}.${name}`, class: "branch" },
    h("div", null, h("a", { href: branchAddress(branch) }, h("strong", null, name)), statusBadges(branch), h("p", { class: "dim" }, join([!game && `branch of ${parent}`, runs.length > 1 && pluralize(runs.length, "run")]))),
    h("div", null, describeUsage(runs), progressBar(runs, name), h("p", { class: "dim" }, `${pluralize(sum(runs, "games"), "game")} · `, championLinks(experimentRuns))),
    branch.population ? h("p", null, shortenDigests(formatRanges(branch.population))) : h("ul", null, differences(branch).map((difference) => h("li", null, shortenDigests(`${difference.field} ${difference.value}`), h("span", { class: "dim" }, ` (parent: ${formatParentValues(difference)})`)))),
    h("div", null, verdictLine(branch), h("p", null, withInlineCode(shortenDigests(conclusion(branch)))), branch.readings.length > 0 && h("p", { class: "dim" }, withInlineCode(shortenDigests(branch.next))), actionButtons(branch)));
}

const formatSettings = (settings) => Object.entries(settings).map(([field, value]) => `${field.split(".").at(-1)} ${value}`).join(", ");

const formatRanges = ({ vary }) => Object.entries(vary).map(([field, range]) => `${field} within ${range}`).join(", ");

/** Render the rounds of population-based training (PBT), newest first, with the rankings and the replaced members. */
function roundsSection(population) {
  const { rounds } = population;
  return h("section", { class: "card" },
    h("h2", null, rounds.length ? `${capitalize(spellNumber(rounds.length))} ${rounds.length === 1 ? "round" : "rounds"} of matches` : "The members have not played each other yet"),
    h("p", { class: "dim" }, `Population-based training (experimental) varies ${formatRanges(population)}. Elo is relative to the mean of all members, and ± is the 95 % confidence interval.`),
    rounds.length > 0 && table(["After", "Members, strongest first", "Outcome"], [...rounds].reverse().filter((round, index, all) => round.members.length || !index || all[index - 1].members.length).map((round) => [
      `${formatHours(round.gpu_hours)} machine hours`,
      round.members.length ? h("ul", null, round.members.map((member) => h("li", null, `${member.branch.split(".").at(-1)} ${signed(member.elo)} ± ${number(margin95(member.stderr))}`, h("span", { class: "dim" }, formatSettings(member.settings))))) : "no matches up to this round: all members had the same champion, or no games were played",
      round.weakest ? `${round.weakest.split(".").at(-1)} restarted from ${round.strongest.split(".").at(-1)} with ${formatSettings(round.settings)}` : "no member was replaced",
    ])));
}

const parentRows = ({ parent, parent_usage: usage }) => (usage ? [[
  [h("a", { href: `#config/${encodeURIComponent(parent)}` }, h("strong", null, parent)), h("span", { class: "dim" }, "parent, during the experiment")], describeUsage([usage]), "", "",
]] : []);

/** Render the details of one branch. */
function branchDetails(branch) {
  const { runs, parent, population, readings: [first, ...others], next } = branch;
  const changedSettings = differences(branch);
  const hasRunActions = runs.length > 1 && hasScope("admin");
  return [
    verdictLine(branch),
    first && h("p", null, withInlineCode(shortenDigests([`Compared at equal ${first.at}, ${first.spent} each, with a ${number(100 * first.confidence)} % confidence interval.`, splitFirstSentence(first.sentence)[1], next].filter(Boolean).join(" ")))),
    isVerdictWithheld(branch) && h("p", null, withInlineCode(next)),
    others.map((comparison) => h("p", null, withInlineCode(shortenDigests(`At equal ${comparison.at}, ${comparison.spent} each: ${comparison.sentence}`)))),
    !population && changedSettings.length > 0 && h("section", { class: "card differs" }, h("h2", null, "Changed settings"),
      table(["Setting", branch.name, parent], changedSettings.map((difference) => [difference.field, h("strong", null, shortenDigests(difference.value)), formatParentValues(difference)]))),
    population && roundsSection(population),
    h("section", { class: "card runs" }, h("h2", null, population ? pluralize(runs.length, "member") : runs.length > 1 ? pluralize(runs.length, "run") : "Progress"),
      table(["Run", "Machine time", "Games", "Champion", ...(hasRunActions ? ["Actions"] : [])], [...runs.map((run) => [
        [h("a", { href: `#config/${encodeURIComponent(run.branch)}` }, h("strong", null, runName(branch, run))), " ", badge(getRunStatus(run)), h("span", { class: "dim" }, join([run.control && "control run", population && run.differences.map((difference) => `${difference.field.split(".").at(-1)} ${difference.value}`).join(", "), shortenDigests(run.reason)]))],
        [describeUsage([run]), progressBar([run], run.branch)],
        h("a", { href: `#games/${encodeURIComponent(run.branch)}` }, number(run.games)), modelLink(run), ...(hasRunActions ? [actionButtons(branch, run)] : []),
      ]), ...parentRows(branch)])),
  ];
}

export const branches = {
  title: "Branches",
  sources: () => ["champions"],
  async load(address) {
    const [game, name] = address.split("/");
    const query = new URLSearchParams({ limit: MAX_BRANCHES, ...(game && { config: game }), ...(name && { name }) });
    return readCached(`branches?${query}`, 20);
  },
  draw(address, { branches, next }) {
    const [game, name] = address.split("/");
    const [firstBranch] = branches;
    const games = [...new Set(branches.map(({ parent }) => parent))];
    if (name && !firstBranch) return [h("h1", null, `${game} has no branch named ${name}`), h("p", null, h("a", { href: branchesAddress(game) }, `All branches of ${game}`))];
    return [
      h("header", { class: "view-header" }, h("h1", null, branchesHeading(branches, game, Boolean(next))),
        h("div", { class: "actions" }, branches.length === 1 && actionButtons(firstBranch),
          branches.length > 0 && h("a", { class: "button", href: withParams("#curves", { configs: [firstBranch.parent, ...branches.flatMap(({ runs }) => runs.map((run) => run.branch))].join(",") }) }, "Training curves"),
          hasScope("admin") && h("a", { class: "button", href: game ? `#start-branch/${encodeURIComponent(game)}` : "#start-branch" }, "Start a branch …"))),
      branches.length === 1 ? h("p", { class: "dim" }, h("a", { href: branchAddress(firstBranch) }, firstBranch.name), " is a branch of ", h("a", { href: `#config/${encodeURIComponent(firstBranch.parent)}` }, firstBranch.parent), ` · ${describeUsage(firstBranch.runs)} `, statusBadges(firstBranch))
        : branches.length > 0 && h("p", { class: "dim" }, "Branches of ", games.length > MAX_LINKS ? formatList(games) : games.map((parent, index) => [index > 0 && ", ", h("a", { href: game ? `#config/${encodeURIComponent(parent)}` : branchesAddress(parent) }, parent)]), ", compared at equal machine time. Unless stated otherwise, ranges are 95 % confidence intervals."),
      !branches.length && h("p", { class: "dim" }, "An experiment branch trains a config with different settings in parallel, starting from the same champion. To start a branch, run ", h("code", null, `ringrift-node branch start ${game || "CONFIG"} NAME FIELD=VALUE`)),
      branches.length > 0 && h("section", { class: "card" }, branchCharts(branches)),
      branches.length === 1 ? branchDetails(firstBranch) : branches.length > 0 && h("ul", { class: "card branch-rows" }, branches.map((branch) => branchListItem(branch, game))),
      next && h("p", { class: "dim" }, `Showing the latest ${number(branches.length)} branches.`),
    ];
  },
};
