// The view of one model: its rating, provenance, match results, training curves, tests and self-play games.

import { h, table } from "./dom.js";
import { withParams } from "./address.js";
import { recordPath } from "./api.js";
import { parentGame } from "./branch_groups.js";
import { isRollback } from "./champions.js";
import { PER_JOB_PARAMS } from "./compare.js";
import { formatCost, hasPrice } from "./cost.js";
import { formatScore, keyFigures } from "./elo_bars.js";
import { workLink } from "./job_names.js";
import { matchResults } from "./match_results.js";
import { lossSection, readTrainingRun } from "./model_losses.js";
import { breadcrumbs, compareAddress, modelActions, modelBadges, modelLink, modelsAddress, ratingFigure, readModelRows } from "./model_widgets.js";
import { computeAgeMs, readCached, readListCached, store, toLocalTime } from "./polling.js";
import { testAddress, testsCard } from "./test_table.js";
import { formatBytes, formatDuration, formatList, formatTime, join, number, pluralize, shortenDigests } from "./text.js";
import { ago } from "./widgets.js";

const MAX_ANCESTORS = 5;
const MAX_GAME_FILES = 8;
const MAX_TESTS = 10;

const modelName = (model) => `g${model.generation}`;
const relativeName = (model, config) => (model.config === config ? modelName(model) : `${model.config}/${modelName(model)}`);

/** Return a model's ancestors with their derivations, starting with its parent. */
async function readAncestors(parent) {
  const ancestors = [];
  while (parent && ancestors.length < MAX_ANCESTORS) {
    const ancestor = await readCached(recordPath("models", parent), 600).catch(() => null);
    if (!ancestor) break;
    ancestors.push(ancestor);
    parent = ancestor.model.parent;
  }
  return ancestors;
}

/** Return a model's latest tests. Those that people started come first, because a champion plays every gating test. */
async function readTests(digest) {
  const pages = await Promise.all(["user", "pipeline"].map((starter) => readListCached("tests", { models: digest, started_by: starter, limit: MAX_TESTS }, "tests", 8)));
  const tests = pages.flatMap((page) => page.tests);
  return { tests: tests.slice(0, MAX_TESTS), hasMore: tests.length > MAX_TESTS || pages.some((page) => page.next) };
}

/** Render the training parameters, and list those that differ from the parent model's. */
function trainingParameters({ params, template }, parent) {
  const names = Object.keys(params).sort();
  if (!names.length) return null;
  // The program that creates a first model has other parameters than the one that trains.
  const parentParams = parent?.derivation?.template === template ? parent.derivation.params : null;
  const changedNames = parentParams ? names.filter((name) => params[name] !== parentParams[name] && !PER_JOB_PARAMS.includes(name)) : [];
  return [
    parentParams && (changedNames.length ? table(["Changed", "Value", "Parent's value"], changedNames.map((name) => [name, shortenDigests(params[name]), shortenDigests(parentParams[name] ?? "not set")])) : "Same as the parent model. "),
    h("details", { unmanaged: true }, h("summary", null, `${pluralize(names.length, "parameter")} of template ${template}`),
      h("dl", null, names.map((name) => [h("dt", null, name), h("dd", null, shortenDigests(params[name]))]))),
  ];
}

function describeTrainingData({ window }, createdMs, names) {
  if (!window) return null;
  const ages = new Set([window.newest_ms, window.oldest_ms].map((atMs) => formatDuration(computeAgeMs(atMs) - computeAgeMs(createdMs))));
  const players = window.models.map(({ name, games }) => `${names[name] ?? (shortenDigests(name) || "no model")}${window.models.length > 1 ? ` (${number(games)})` : ""}`);
  return `${pluralize(window.games, "game")} in ${pluralize(window.files, "file")}, ${[...ages].join(" to ")} old, played by ${formatList(players)}`;
}

function describeCost({ cost: usage }) {
  if (!hasPrice(usage)) return null;
  return `${formatCost(usage)}${usage.unpriced_ms ? `, plus ${formatDuration(usage.unpriced_ms)} on machines without a price` : ""}`;
}

function describePeriod(period, model) {
  const start = `${period.is_start_exact === false ? "before " : ""}${formatTime(toLocalTime(period.started_at_ms))}`;
  return join([
    period.ended_at_ms ? `${start} to ${formatTime(toLocalTime(period.ended_at_ms))}` : `since ${start}`,
    period.config !== model.config && `as g${period.generation} of ${period.config}`,
    isRollback(period) && `restored by a rollback${period.reason ? ` (${period.reason})` : ""}`,
    period.is_rolled_back && "ended by a rollback",
    period.is_inferred && "inferred from older records",
  ]);
}

function provenance({ model, derivation, names, missing, periods }, parents, file) {
  const commit = derivation?.commit ?? "";
  const lineage = [...parents].reverse();
  return h("dl", null, [
    ["Origin", !model.work && (model.generation ? "imported" : "created as the first model")],
    ["Lineage", lineage.length > 0 && h("ul", { class: "line-of-models" }, lineage.map((ancestor) => h("li", null, modelLink(ancestor.model.digest, relativeName(ancestor.model, model.config)))), h("li", null, h("strong", null, modelName(model))))],
    ["Champion", periods.length > 0 && periods.map((period) => h("div", null, describePeriod(period, model)))],
    ["Training data", derivation && describeTrainingData(derivation, model.created_at_ms, names)],
    ["Parameters", derivation && trainingParameters(derivation, parents[0])],
    ["Code version", commit ? [h("code", null, commit.includes(" ") ? commit : commit.slice(0, 12)), commit.endsWith("-dirty") && " with uncommitted changes"] : derivation?.version && h("code", null, shortenDigests(derivation.version))],
    ["Trained on", derivation && join([derivation.node, !derivation.device.includes(derivation.node) && derivation.device])],
    ["PyTorch", derivation?.torch],
    ["Machine time", derivation?.cost.machine_ms > 0 && formatDuration(derivation.cost.machine_ms)],
    ["Cost", derivation && describeCost(derivation)],
    ["Work item", model.work && workLink(model.work)],
    ["File", [h("code", null, model.digest.slice(0, 12)), file ? ` ${formatBytes(file.artifact.size_bytes)}, on ${formatList(file.holders.map(([node]) => node)) || "no reachable node"}` : " (deleted)"]],
    ["Reproducible", missing && `no: ${missing}`],
  ].filter(([, value]) => value).map(([title, value]) => [h("dt", null, title), h("dd", null, value)]));
}

function summaryCard(row) {
  const { gating, parent, note } = row;
  return h("section", { id: "summary", class: "card", "aria-label": "Summary" },
    keyFigures([
      ratingFigure(row),
      gating && ["Gating test", h("a", { href: testAddress({ ...gating, kind: "gating" }) }, gating.result), `${formatScore(gating)} against ${gating.opponent}`],
      parent && ["Parent", modelLink(parent, row.parent_name)],
      ["Created", ago(row.created_at_ms), formatTime(toLocalTime(row.created_at_ms))],
    ]),
    note && h("p", { class: "more" }, `Note: ${note}`));
}

function gamesCard(config, files) {
  return h("section", { id: "self-play", class: "card" }, h("h2", null, "Self-play games"), h("div", { class: "actions" }, files.slice(0, MAX_GAME_FILES).map((file) =>
    h("a", { class: "button", href: `#games/${encodeURIComponent(config)}/${file.file}/1` }, pluralize(file.games, "game"), h("span", { class: "dim" }, ` ${formatTime(toLocalTime(file.created_at_ms))}`)))));
}

export const model = {
  parentView: "models",
  sources: () => [],
  async load(name) {
    const slashIndex = name.lastIndexOf("/");
    const details = await readCached(withParams(recordPath("models", name.slice(slashIndex + 1)), { config: name.slice(0, Math.max(slashIndex, 0)) }), 8);
    const { digest, config, parent } = details.model;
    const [[row], tests, games, file, parents, run] = await Promise.all([
      readModelRows([digest], config),
      readTests(digest),
      readCached(withParams("games", { config, limit: 100 }), 60).catch(() => ({ files: [] })),
      readCached(`${recordPath("artifacts", digest)}/info`, 60).catch(() => null),
      readAncestors(parent),
      readTrainingRun(details.model),
    ]);
    return { details, row, tests, games, file, parents, run };
  },
  draw(_, { details, row, tests, games, file, parents, run }) {
    const { model, names, opponents } = details;
    const gameFiles = games.files.filter((gameFile) => gameFile.model === modelName(model));
    return [
      breadcrumbs([["#models", "Models"], [modelsAddress(model.config), model.config]]),
      h("header", { class: "view-header" }, h("h1", null, `${model.config} ${row.name} `, modelBadges(row)),
        h("div", { class: "actions" }, h("a", { key: "compare", class: "button", href: compareAddress(parentGame(model.config, store.status.branches), model.digest) }, "Compare"), modelActions(row))),
      summaryCard(row),
      h("div", { class: "card-pair" },
        h("section", { id: "matches", class: "card" }, h("h2", null, "Match results"), opponents.length ? matchResults(opponents, names) : h("p", { class: "empty" }, `${row.name} has not played yet.`)),
        h("section", { id: "origin", class: "card" }, h("h2", null, "Provenance"), provenance(details, parents, file))),
      tests.tests.length > 0 && testsCard("Tests", tests.tests, tests.hasMore && withParams("#tests", { models: model.digest })),
      Boolean(model.work) && lossSection([{ ...run, name: row.name }]),
      gameFiles.length > 0 && gamesCard(model.config, gameFiles),
    ];
  },
};
