// Dialogs to promote, pin and test a model, and to start a tournament. Each action requires a reason.

import { h } from "./dom.js";
import { post, read, recordPath } from "./api.js";
import { readCached } from "./polling.js";
import { number, pluralize } from "./text.js";

// Baseline players that all built-in workloads support.
const BASELINES = ["heuristic", "random"];
/** Presets for an A/B test: [Elo difference to detect, maximum number of games]. */
const AB_TEST_PRESETS = [[70, 250], [35, 1_000], [18, 4_000]];
const GATING_MODES = { quick: [20, 240], standard: [50, 150], thorough: [100, 85] };
const FORMATS = ["round-robin", "swiss", "single-elimination", "double-elimination"];
const DEFAULT_PLAYER_COUNT = 6;

const selectField = (name, label, options) => h("label", null, label, h("select", { name }, options.map(([value, text]) => h("option", { value }, text))));

const modelName = (model) => `g${model.generation}`;

/** Return a config's rated models: current and former champions first, and newest first within each group. */
async function readRatedModels(config) {
  const { configs } = await readCached(`elo/history?config=${encodeURIComponent(config)}&most=60`, 60);
  const wasPromoted = (model) => model.status === "champion" || model.status === "former";
  return [...(configs[config] ?? [])].reverse().sort((a, b) => wasPromoted(b) - wasPromoted(a));
}

export async function promoteDialog(digest, actionForm) {
  const { model } = await read(recordPath("models", digest));
  const name = modelName(model);
  if (model.status === "champion") return { title: `${name} is the champion of ${model.config}`, body: [] };
  const isFormerChampion = model.status === "former";
  return {
    title: `Promote ${name} to champion of ${model.config}`,
    body: [
      h("p", null, `This model replaces the current champion, regardless of ${isFormerChampion ? "later results" : "its gating results"}. Self-play switches to it immediately. No models or games are deleted.`),
      actionForm("Promote", (reason) => post(isFormerChampion ? "models/rollback" : "models/promote", { config: model.config, model: digest, reason })),
    ],
  };
}

export async function keepDialog(digest, actionForm) {
  const { model } = await read(recordPath("models", digest));
  const setKept = (keep) => (reason) => post("models/keep", { config: model.config, model: digest, keep, reason });
  return {
    title: `${model.config} ${modelName(model)} is ${model.kept ? "pinned" : "not pinned"}`,
    body: [
      h("p", null, "Pinning a model protects it from deletion, together with the files needed to reproduce it: its training games, its parent model and its code version."),
      model.kept ? actionForm("Unpin", setKept(false)) : actionForm("Pin", setKept(true)),
    ],
  };
}

export async function testDialog(digest, actionForm) {
  const { model } = await read(recordPath("models", digest));
  const { config } = model;
  const otherModels = (await readRatedModels(config)).filter((other) => other.model !== digest);
  const opponents = [...otherModels.map((other) => [other.model, `${modelName(other)}, ${number(other.elo)} Elo${other.status === "champion" ? ", champion" : ""}`]), ...BASELINES.map((name) => [name, name])];
  const startAbTest = async (reason, { opponent, sensitivity }) => {
    const [elo, games] = AB_TEST_PRESETS[sensitivity];
    const response = await post("abtest/create", { config, model_a: digest, model_b: opponent, elo, target_games: games, description: reason });
    return `#abtest/${encodeURIComponent(response.test_id)}`;
  };
  const startGatingMatch = async (reason, { mode }) => {
    await post("gauntlet/run", { config, model: digest, mode, reason });
    return `#model/${digest}`;
  };
  return {
    title: `Test ${config} ${modelName(model)}`,
    body: [
      h("h3", null, "A/B test"),
      h("p", { class: "dim" }, "An A/B test compares this model with an opponent and stops as soon as the result is conclusive. It does not promote a model."),
      actionForm("Start A/B test", startAbTest, { fields: [
        selectField("opponent", "Opponent", opponents),
        selectField("sensitivity", "Sensitivity", AB_TEST_PRESETS.map(([elo, games], index) => [index, `detects a difference of ${elo} Elo, up to ${number(games)} games`])),
      ] }),
      model.status !== "champion" && otherModels.some((other) => other.status === "champion") && [
        h("h3", null, "Gating match"),
        h("p", { class: "dim" }, "A gating match plays this model against the champion. With enough games, the result promotes or rejects a candidate."),
        actionForm("Start gating match", startGatingMatch, { fields: [selectField("mode", "Length", Object.entries(GATING_MODES).map(([mode, [games, elo]]) => [mode, `${pluralize(games, "game")}, detects a difference of ${elo} Elo`]))] }),
      ],
    ],
  };
}

export async function startTournamentDialog(config, actionForm) {
  const players = [...(await readRatedModels(config)).slice(0, DEFAULT_PLAYER_COUNT).map(modelName), BASELINES[0]].join(", ");
  const start = async (reason, { players: names, format, games }) => {
    const response = await post("tournament/start", { config, players: names, format, games: Number(games), description: reason });
    return `#tournament/${encodeURIComponent(response.tournament_id)}`;
  };
  return {
    title: `Start a tournament for ${config}`,
    body: [
      h("p", null, "Tournament games count toward the Elo ratings. List the players from strongest to weakest. You can use model generations (such as g12 or g5-g9), baselines, and the name “champion”."),
      actionForm("Start tournament", start, { fields: [
        h("label", null, "Players", h("input", { name: "players", value: players, required: true, autocomplete: "off" })),
        selectField("format", "Format", FORMATS.map((name) => [name, name])),
        h("label", null, "Games per match", h("input", { name: "games", type: "number", min: 2, max: 10_000, step: 2, value: 20, required: true })),
      ] }),
    ],
  };
}
