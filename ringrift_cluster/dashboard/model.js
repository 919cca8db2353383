// The view of one model: its provenance, match results, gating matches, A/B tests and self-play games.

import { h, table } from "./dom.js";
import { recordPath } from "./api.js";
import { withModelDefaults } from "./api_defaults.js";
import { isRollback } from "./champions.js";
import { intervalBar, sprtBar } from "./chart.js";
import { formatCost, hasPrice } from "./cost.js";
import { modelButton } from "./download.js";
import { abTestLink, describeAbTest } from "./experiments.js";
import { describeMatch, gatingLink } from "./gauntlets.js";
import { hasScope, readCached, toLocalTime } from "./polling.js";
import { describeFaults, verdictLabel } from "./reviews.js";
import { capitalize, formatBytes, formatDuration, formatEloDifference, formatList, formatRating, formatTime, join, number, pluralize, shortenDigests } from "./text.js";

const MAX_ANCESTORS = 5;
const MAX_GAME_FILES = 8;
// Parameters that differ for every training job, and so are not reported as changes.
const PER_JOB_PARAMS = ["seed", "games_seen"];

const link = (digest, title) => h("a", { href: `#model/${digest}` }, title);
const modelName = (model) => `g${model.generation}`;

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

function describeStatus(model) {
  const { status, evidence } = model;
  const statusText = {
    champion: `champion since ${formatTime(toLocalTime(model.promoted_at_ms))}`, former: "former champion", rejected: "rejected", candidate: "awaiting gating match",
  }[status] ?? status;
  return capitalize(join([statusText, evidence?.note, model.kept && "pinned", `created ${formatTime(toLocalTime(model.created_at_ms))}`]));
}

/** Render the training parameters, and list those that differ from the parent model's. */
function trainingParameters({ params, template }, parent) {
  const names = Object.keys(params).sort();
  if (!names.length) return null;
  const parentParams = parent?.derivation?.params;
  const changedNames = parentParams ? names.filter((name) => params[name] !== parentParams[name] && !PER_JOB_PARAMS.includes(name)) : [];
  return [
    parentParams && (changedNames.length ? table(["Changed", "Value", "Parent's value"], changedNames.map((name) => [name, shortenDigests(params[name]), shortenDigests(parentParams[name] ?? "not set")])) : "Same as the parent model. "),
    h("details", { unmanaged: true }, h("summary", null, `${pluralize(names.length, "parameter")} of template ${template}`),
      h("dl", null, names.map((name) => [h("dt", null, name), h("dd", null, shortenDigests(params[name]))]))),
  ];
}

function describeTrainingData({ window }, createdMs, names) {
  if (!window) return null;
  const ages = new Set([window.newest_ms, window.oldest_ms].map((atMs) => formatDuration(createdMs - atMs)));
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
    ["Lineage", lineage.length > 0 && h("ul", { class: "line-of-models" }, lineage.map((ancestor) => h("li", null, link(ancestor.model.digest, modelName(ancestor.model)))), h("li", null, h("strong", null, modelName(model))))],
    ["Champion", periods.length > 0 && periods.map((period) => h("div", null, describePeriod(period, model)))],
    ["Training data", derivation && describeTrainingData(derivation, model.created_at_ms, names)],
    ["Parameters", derivation && trainingParameters(derivation, parents[0])],
    ["Code version", commit ? [h("code", null, commit.includes(" ") ? commit : commit.slice(0, 12)), commit.endsWith("-dirty") && " with uncommitted changes"] : derivation?.version && h("code", null, shortenDigests(derivation.version))],
    ["Trained on", derivation && join([derivation.node, !derivation.device.includes(derivation.node) && derivation.device])],
    ["Machine time", derivation?.cost.machine_ms > 0 && formatDuration(derivation.cost.machine_ms)],
    ["Cost", derivation && describeCost(derivation)],
    ["Work item", model.work && h("a", { href: `#work/${encodeURIComponent(model.work)}` }, model.work)],
    ["File", [h("code", null, model.digest.slice(0, 12)), file ? ` ${formatBytes(file.artifact.size_bytes)}, on ${formatList(file.holders.map(([node]) => node)) || "no reachable node"}` : " (deleted)"]],
    ["Reproducible", missing && `no: ${missing}`],
  ].filter(([, value]) => value).map(([title, value]) => [h("dt", null, title), h("dd", null, value)]));
}

function opponentLabel(result, names) {
  const [digest, engine] = result.player.split("@");
  return /^[0-9a-f]{64}$/.test(digest) ? [link(digest, names[digest] ?? shortenDigests(digest)), engine && h("span", { class: "dim" }, engine)] : result.player;
}

const matchTable = (opponents, names) => table(["Opponent", "Won–drawn–lost", "Elo difference"], opponents.map((result) => [
  opponentLabel(result, names), `${result.won}–${result.drawn}–${result.lost}`,
  [intervalBar(result), h("span", { class: "dim" }, formatEloDifference(result))],
]));

function testsSection(model, { gauntlets, readings, names, reviews }, abTests) {
  const gatingMatches = gauntlets.filter(({ spec }) => spec.candidate === model.digest);
  const modelAbTests = abTests.filter((abTest) => [abTest.a, abTest.b].some((player) => player.startsWith(model.digest)));
  if (!gatingMatches.length && !modelAbTests.length) return null;
  return h("section", { id: "trials" }, h("h2", null, "Gating matches and A/B tests"), h("ul", { class: "running-tests" },
    gatingMatches.map((match) => h("li", { key: match.spec.gauntlet }, h("p", null, gatingLink(match, names), " ", verdictLabel(match)),
      sprtBar(readings[match.spec.gauntlet]), h("p", { class: "dim" }, join([describeMatch(match, readings[match.spec.gauntlet]), describeFaults(reviews?.[match.spec.gauntlet].faults)])))),
    modelAbTests.map((abTest) => h("li", { key: abTest.test_id }, h("p", null, abTestLink(abTest), " ", verdictLabel(abTest)),
      abTest.games > 0 && intervalBar(abTest), h("p", { class: "dim" }, join([describeAbTest(abTest), describeFaults(abTest.review?.faults)]))))));
}

export const model = {
  parentView: "strength",
  sources: () => [],
  async load(name) {
    const slashIndex = name.lastIndexOf("/");
    const config = encodeURIComponent(name.slice(0, Math.max(slashIndex, 0)));
    const details = await readCached(`${recordPath("models", name.slice(slashIndex + 1))}?config=${config}`, 8);
    const model = withModelDefaults(details.model);
    const encodedConfig = encodeURIComponent(model.config);
    const [ratings, tests, abTests, games, file, parents] = await Promise.all([
      readCached(`elo/history?config=${encodedConfig}&model=${model.digest}`, 20).catch(() => null),
      readCached(`gauntlet/results?config=${encodedConfig}&limit=100`, 8),
      readCached(`abtest/list?config=${encodedConfig}&limit=20`, 8).catch(() => ({ tests: [] })),
      readCached(`games?config=${encodedConfig}&limit=100`, 60).catch(() => ({ files: [] })),
      readCached(`${recordPath("artifacts", model.digest)}/info`, 60).catch(() => null),
      readAncestors(model.parent),
    ]);
    return { details: { ...details, model }, rating: ratings?.configs[model.config]?.find((rating) => rating.games), tests, abTests, games, file, parents };
  },
  draw(_, { details, rating, tests, abTests, games, file, parents }) {
    const { model, names, opponents = [] } = details;
    const title = `${model.config} ${modelName(model)}`;
    const gameFiles = games.files.filter((gameFile) => gameFile.model === modelName(model));
    const actionLink = (kind, text) => h("a", { class: "button", href: `#${kind}/${model.digest}` }, text);
    return [
      h("header", { class: "view-header" }, h("h1", null, rating ? `${title}: ${formatRating(rating)} Elo (95 % CI)` : `${title} is not rated yet`),
        h("div", { class: "actions" }, file && h("a", { class: "button", href: `#play/${encodeURIComponent(model.config)}/${modelName(model)}` }, "Play against this model"),
          file && modelButton(model.digest, "Download"),
          hasScope("submit") && file && actionLink("test", "Test …"),
          hasScope("admin") && model.status !== "champion" && actionLink("promote", model.status === "former" ? "Restore as champion …" : "Promote …"),
          hasScope("admin") && file && actionLink("keep", model.kept ? "Unpin …" : "Pin …"))),
      h("p", { class: "dim" }, h("a", { href: `#config/${encodeURIComponent(model.config)}` }, `All models of ${model.config}`), " · ", describeStatus(model)),
      h("div", { class: "two" },
        h("section", { id: "origin" }, h("h2", null, "Provenance"), provenance(details, parents, file)),
        h("section", { id: "matches" }, h("h2", null, opponents.length ? "Match results" : "No matches yet"), opponents.length > 0 && matchTable(opponents, names))),
      testsSection(model, tests, abTests.tests),
      gameFiles.length > 0 && h("section", { class: "part" }, h("h2", null, "Self-play games"), h("ul", { class: "next" }, gameFiles.slice(0, MAX_GAME_FILES).map((gameFile) => h("li", null,
        h("a", { href: `#games/${encodeURIComponent(model.config)}/${gameFile.file}/1` }, pluralize(gameFile.games, "game")), h("span", { class: "dim" }, formatTime(toLocalTime(gameFile.created_at_ms))))))),
    ];
  },
};
