// The fields of the "New test" form. A `form` has the `values` entered so far, and the config's `choices`, `models` and
// `champion`. A field that has no value yet shows its default.

import { h } from "./dom.js";
import { OTHER_PLAYER, PARAM_PREFIX } from "./test_requests.js";
import { join, number, pluralize } from "./text.js";

const FORMATS = ["round-robin", "swiss", "single-elimination", "double-elimination"];
const DEFAULT_TOURNAMENT_MODELS = 6;
const RULES = [["difference", "Clear result"], ["sprt", "SPRT bounds"], ["fixed", "Fixed games"]];

const hint = (text) => h("p", { class: "hint" }, text);
const fieldRow = (key, ...fields) => h("div", { key, class: "field-row" }, fields);
const option = (selected) => ([value, text]) => h("option", { value, selected: String(value) === String(selected) }, text);

const inputField = ({ values }, name, label, defaultValue, attributes) =>
  h("label", { key: name }, label, h("input", { name, value: values[name] ?? defaultValue, autocomplete: "off", ...attributes }));

const numberField = (form, name, label, defaultValue, attributes) => inputField(form, name, label, defaultValue, { type: "number", required: true, ...attributes });

export const selectField = ({ values }, name, label, options, defaultValue) => h("label", { key: name }, label, h("select", { name }, options.map(option(values[name] ?? defaultValue))));

/** Render a choice of [value, text] options as joined buttons. */
export const segmentedField = ({ values }, name, label, options) => h("fieldset", { key: name, class: "segmented" }, h("legend", null, label),
  h("div", null, options.map(([value, text]) => h("label", { key: value }, h("input", { type: "radio", name, value, checked: value === values[name] }), text))));

/** Render a number of games. Tests play whole openings, so any other number would not be the number that is played. */
function gamesField(form, name, label, defaultGames) {
  const step = Math.max(form.choices.games_per_opening, 1);
  return numberField(form, name, label, step * Math.max(Math.floor(defaultGames / step), 1), { min: Math.max(step, 2), max: 1_000_000, step });
}

const modelOption = ({ champion }) => ({ name, rating, digest, pinned }) => [name, join([name, rating && `${number(rating.elo)} Elo`, digest === champion?.digest && "champion", pinned && "pinned"])];
const describeVersion = ({ version, commit, selected }) => join([commit ? `commit ${commit}` : `version ${version}`, selected && "current"]);

function playerGroups(form) {
  const { models, champion, choices } = form;
  const versions = choices.versions.filter(({ player }) => player && (champion || !player.includes("@")));
  return [
    ["Models", models.map(modelOption(form))],
    ["Built-in players", choices.baselines.map((name) => [name, name])],
    ["Code versions", versions.map((version) => [version.player, `${version.player.includes("@") ? "champion with " : ""}${describeVersion(version)}`])],
  ].filter(([, options]) => options.length);
}

/** Return the default players: the newest model against the champion, or else the first two choices. */
function defaultPlayers(form) {
  const options = playerGroups(form).flatMap(([, group]) => group.map(([value]) => value));
  const versions = form.models.length ? [] : form.choices.versions.map(({ player }) => player).filter((player) => options.includes(player));
  const a = form.values.a ?? versions[0] ?? options[0] ?? OTHER_PLAYER;
  const b = [form.champion?.name, ...versions, ...options].find((player) => player !== a && options.includes(player));
  return [a, b ?? OTHER_PLAYER];
}

function playerField(form, name, label, defaultValue) {
  const selected = form.values[name] ?? defaultValue;
  return h("div", { key: name },
    h("label", null, label, h("select", { name },
      playerGroups(form).map(([title, options]) => h("optgroup", { label: title }, options.map(option(selected)))),
      option(selected)([OTHER_PLAYER, "Another player, or one with options …"]))),
    selected === OTHER_PLAYER && inputField(form, `${name}_other`, "Name, as in the command line", "", { required: true, placeholder: form.models.length ? "g12@gumbel-mcts:64" : "current,Hash=64" }));
}

function stoppingFields(form) {
  const { rule } = form.values;
  const eloBound = { min: -4_000, max: 4_000, step: 0.001 };
  if (rule === "fixed") return [fieldRow(rule, gamesField(form, "fixed_games", "Games", 200)), hint("All games are played, which gives an unbiased Elo estimate.")];
  if (rule === "difference") {
    return [
      fieldRow(rule, numberField(form, "elo", "Smallest Elo difference to detect", 35, { min: 1, max: 4_000 }), gamesField(form, "difference_games", "Maximum games", 1_000)),
      hint("The test ends as soon as one player is stronger, or neither is stronger by this much."),
    ];
  }
  return [
    fieldRow(rule, numberField(form, "elo0", "H0: Elo gain", 0, eloBound), numberField(form, "elo1", "H1: Elo gain", 10, eloBound),
      selectField(form, "scale", "Elo scale", [["logistic", "logistic"], ["normalized", "normalized"]]), gamesField(form, "sprt_games", "Maximum games", 1_000_000)),
    hint("The first player passes if H1 is accepted, and fails if H0 is accepted."),
  ];
}

function abTestFields(form) {
  const [a, b] = defaultPlayers(form);
  return [
    hint("An A/B test measures the Elo difference between two players, and promotes nothing."),
    fieldRow("players", playerField(form, "a", "First player", a), playerField(form, "b", "Opponent", b)),
    segmentedField(form, "rule", "Stopping rule", RULES),
    stoppingFields(form),
  ];
}

/** Return the models that can play a gating test against the champion. */
export const listChallengers = ({ models, champion, choices, values }) =>
  (champion?.stored && choices.gating_lengths.length ? models.filter((row) => row.config === values.config && row.digest !== champion.digest) : []);

function gatingFields(form) {
  const { choices: { gating_lengths: lengths }, champion, values } = form;
  const lengthOptions = lengths.map(({ mode, games }, index) => [index, `${mode || "as in the pipeline"}: at most ${pluralize(games, "game")}`]);
  const selectedLength = values.gating_length ?? lengths.length - 1;
  return [
    hint(`A gating test plays a model against the champion ${champion.name}, with the config's SPRT bounds and conditions.`),
    fieldRow("gating", selectField(form, "candidate", "Model", listChallengers(form).map(modelOption(form)), values.a), selectField(form, "gating_length", "Length", lengthOptions, selectedLength)),
    hint(lengths[selectedLength].decides ? "A test of this length can promote or reject a candidate." : "A test of this length is too short to promote or reject a candidate."),
  ];
}

function tournamentFields(form) {
  const strongest = form.models.filter((row) => row.rating).toSorted((a, b) => b.rating.elo - a.rating.elo).slice(0, DEFAULT_TOURNAMENT_MODELS);
  const players = [...strongest.map((row) => row.name), ...form.choices.baselines.slice(0, 1)].join(", ");
  return [
    hint("A tournament ranks several players. Its games count toward the ratings."),
    inputField(form, "players", "Players, strongest first, such as champion, g9-g5, random", players, { required: true }),
    fieldRow("tournament", selectField(form, "format", "Format", FORMATS.map((name) => [name, name])), gamesField(form, "match_games", "Games per match", 20)),
  ];
}

function conditionFields(form) {
  const { params, versions } = form.choices;
  const referees = [["", "the current version"], ...versions.filter(({ selected }) => !selected).map((version) => [version.version, describeVersion(version)])];
  return [
    Object.keys(params).length > 0 && hint("An empty parameter keeps the value of the config."),
    fieldRow("conditions", Object.entries(params).map(([name, value]) => inputField(form, PARAM_PREFIX + name, h("code", null, name), "", { placeholder: value })),
      referees.length > 1 && selectField(form, "referee", "Referee and book", referees)),
  ];
}

/** Render the fields of the selected kind of test. */
export function testFields(form) {
  const { kind } = form.values;
  return [
    { ab: abTestFields, gating: gatingFields, tournament: tournamentFields }[kind](form),
    inputField(form, "description", "Description (optional)", "", { maxlength: kind === "gating" ? 160 : 1_000 }),
    h("details", { key: "more", open: form.hasOpenDetails }, h("summary", null, kind === "gating" ? "More options" : "Conditions and more options"),
      kind !== "gating" && conditionFields(form),
      fieldRow("options", kind === "ab" && numberField(form, "confidence", "Confidence level in %", 95, { min: 50.1, max: 99.9, step: 0.1 }), inputField(form, "id", "ID", "", { placeholder: "generated" }))),
  ];
}
