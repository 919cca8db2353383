// The dialog that starts an A/B test, a gating test or a tournament. The form redraws itself, so it keeps its input.

import { h, render } from "./dom.js";
import { runAction } from "./actions.js";
import { withParams } from "./address.js";
import { post, read } from "./api.js";
import { parentGame } from "./branch_groups.js";
import { readModelRows } from "./model_widgets.js";
import { hasScope, store } from "./polling.js";
import { listChallengers, segmentedField, selectField, testFields } from "./test_fields.js";
import { PARAM_PREFIX, buildRequest, generateTestId } from "./test_requests.js";
import { configNames, errorMessage } from "./widgets.js";

const MAX_LISTED_MODELS = 40;
const BRANCH_TOURNAMENT_MODELS = 3;
const KINDS = [["ab", "A/B test"], ["gating", "Gating test"], ["tournament", "Tournament"]];
/** The values that are valid only in the config for which they were entered. */
const CONFIG_FIELDS = ["a", "b", "candidate", "players", "referee"];

/** Fetch what a config's tests can use. The models are the champion, the newest, the pinned and the `requested` ones. */
async function readChoices(config, requested = []) {
  const searchModels = (query) => read(withParams("search/models", { config, limit: MAX_LISTED_MODELS, ...query }));
  const [choices, { rows, champion }, pinned, requestedRows] = await Promise.all([
    read(withParams("players/choices", { config })), searchModels(), searchModels({ pinned: "true" }), readModelRows(requested, config),
  ]);
  const rowsByDigest = new Map([...rows, champion, ...pinned.rows, ...requestedRows].filter((row) => row?.stored).map((row) => [row.digest, row]));
  return { choices, champion, models: [...rowsByDigest.values()], requestedRows };
}

function createForm(form) {
  const generatedId = generateTestId();
  const element = h("form", { key: generatedId, class: "test-form", unmanaged: true, onsubmit: submit, onchange: applyChange });
  const readFields = () => Object.fromEntries(new FormData(element));
  // The browser cannot point at an invalid field in a closed section.
  element.addEventListener("invalid", ({ target }) => target.closest("details")?.setAttribute("open", ""), true);

  function draw() {
    const kinds = KINDS.filter(([kind]) => kind !== "gating" || listChallengers(form).length);
    if (!kinds.some(([kind]) => kind === form.values.kind)) form.values.kind = "ab";
    form.hasOpenDetails = element.querySelector("details")?.open;
    const configs = [...new Set([...configNames().filter((name) => !isFinishedBranch(name)), form.values.config])];
    render(element,
      h("div", { key: "head", class: "field-row" }, selectField(form, "config", "Config", configs.map((name) => [name, name])),
        h("div", { key: `kinds ${form.values.config}` }, segmentedField(form, "kind", "Kind", kinds))),
      h("div", { key: `fields ${form.values.config}`, class: "fields" }, testFields(form)),
      h("footer", { key: "foot" },
        h("p", { role: "alert", class: "form-error" }, form.error),
        store.status.paused && h("p", { class: "hint" }, "The cluster is paused, so no games are played until it is resumed."),
        h("button", { key: "start", class: "primary", "aria-disabled": String(Boolean(form.isBusy)) }, form.values.kind === "tournament" ? "Start tournament" : "Start test")));
  }

  /** Run a request, during which the form ignores submissions, and show its error. */
  async function whileBusy(send) {
    Object.assign(form, { isBusy: true, error: "" });
    draw();
    try {
      await send();
    } catch (error) {
      form.error = [errorMessage({ message: error.message.replace(generatedId, generatedId.slice(0, 8)) }), error.status === 0 && " You can safely try again."];
    }
    form.isBusy = false;
    draw();
    if (form.error) element.querySelector("footer").scrollIntoView({ block: "nearest" });
  }

  async function applyChange({ target }) {
    const { config, ...fields } = readFields();
    Object.assign(form.values, fields);
    if (target.name !== "config") return draw();
    await whileBusy(async () => {
      const choices = await readChoices(config);
      if (target.value !== config) return;
      const keptValues = Object.entries(form.values).filter(([name]) => !CONFIG_FIELDS.includes(name) && !name.startsWith(PARAM_PREFIX));
      Object.assign(form, choices, { values: { ...Object.fromEntries(keptValues), config } });
    });
    if (form.error) target.value = form.values.config;
  }

  async function submit(event) {
    event.preventDefault();
    if (form.isBusy || form.isStarted) return;
    const { path, body, address } = buildRequest(readFields(), form.choices, generatedId);
    await whileBusy(async () => {
      await runAction(() => post(path, body));
      form.isStarted = true;
      location.hash = address;
    });
  }

  draw();
  return element;
}

/** A finished branch has no settings with which games could be played, so its models play in its parent. */
const isFinishedBranch = (config) => store.status.branches[config]?.running === false;

async function formDialog(kind, requestedConfig, requested) {
  const config = isFinishedBranch(requestedConfig) ? parentGame(requestedConfig, store.status.branches) : requestedConfig;
  if (!hasScope("submit")) throw new Error("Starting a test requires a token with the scope submit.");
  if (!config) throw new Error("There is no config to test yet.");
  const choices = await readChoices(config, requested);
  const deleted = choices.requestedRows.find((row) => !row.stored);
  if (deleted) throw new Error(`${deleted.name} cannot play, because its file was deleted.`);
  const names = choices.requestedRows.map((row) => row.name);
  const [a, b] = names;
  const players = kind === "tournament" && names.length ? [...new Set([...names, "champion"])].join(", ") : undefined;
  return { title: "New test", body: [createForm({ ...choices, values: { kind, config, rule: "difference", a, b, players } })] };
}

export const newTestDialog = (config) => formDialog("ab", config || configNames()[0]);

/** The newest models of a finished branch play against the champion of its parent. */
export async function startTournamentDialog(config) {
  const { rows } = isFinishedBranch(config) ? await read(withParams("search/models", { config, limit: BRANCH_TOURNAMENT_MODELS })) : { rows: [] };
  return formDialog("tournament", config, rows.filter((row) => row.stored).map((row) => row.digest));
}

/** Open the form for one model, or for two, at #test/DIGEST/DIGEST. Models of different branches meet in their game. */
export async function testDialog(address) {
  const digests = address.split("/").slice(0, 2);
  const rows = await readModelRows(digests);
  if (rows.length < digests.length) throw new Error("This model does not exist. Choose a model in the Models view.");
  const { config } = rows[0];
  return formDialog("ab", config === rows.at(-1).config ? config : parentGame(config, store.status.branches), digests);
}
