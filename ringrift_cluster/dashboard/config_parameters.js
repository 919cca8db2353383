// The parameters of a config, with their meanings. A `parameter` is an entry of `GET /configs/NAME`.

import { h, withInlineCode } from "./dom.js";
import { card } from "./cards.js";
import { capitalize, join, pluralize, shortenDigests } from "./text.js";

/** The first parts of the paths of the main stages, in the order of the pipeline. */
const STAGE_TITLES = { selfplay: "Self-play", training: "Training", gate: "Gating", initial: "First model" };

/** Return the value that is in effect, and a note on where it comes from. */
function describeValue({ text, scheduled_text: scheduled, automatic_text: automatic, limit_text: limit, first_model_text: firstModel, is_fixed: isFixed, is_overridden: isSet }) {
  if (scheduled !== null) return [scheduled, "scheduled"];
  if (isFixed && firstModel === null) return [text, "for new networks"];
  if (firstModel !== null && firstModel !== text) return [firstModel, `${text} for new networks`];
  if (limit) return [automatic ?? text, limit];
  if (automatic !== null) return [automatic, "automatic"];
  return [text, isSet && "set"];
}

function parameterRow(parameter) {
  const [value, note] = describeValue(parameter);
  const { name, path, allowed_values: allowedValues } = parameter;
  const meaning = parameter.meaning || parameter.field_meaning;
  return h("li", { key: path, "data-path": path },
    h("code", { title: join([path, allowedValues]) }, name),
    h("span", { class: "value" }, h("strong", null, shortenDigests(value) || "–"), note && [" ", h("span", { class: "tag", title: parameter.automatic_reason || null }, note)]),
    meaning && h("span", { class: "dim" }, withInlineCode(meaning)));
}

/** Matches the parameters that only name the game, which every stage repeats. */
const GAME_PARAMETER = /\.params\.(openspiel|config)$/;

const isMain = (parameter) => parameter.is_overridden || parameter.automatic_text !== null || (parameter.is_job_parameter && !GAME_PARAMETER.test(parameter.path));
const readStage = ({ path }) => (path.includes(".") ? path.split(".")[0] : "general");

function stageSections(parameters) {
  const stages = new Set([...Object.keys(STAGE_TITLES), ...parameters.map(readStage)]);
  return h("div", { class: "parameter-groups" }, [...stages].map((stage) => {
    const stageParameters = parameters.filter((parameter) => readStage(parameter) === stage);
    return stageParameters.length > 0 && h("section", { key: stage }, h("h3", null, STAGE_TITLES[stage] ?? capitalize(stage)), h("ul", null, stageParameters.map(parameterRow)));
  }));
}

/** Render the parameters of the programs and the values that were set or adjusted. The other values are folded away. */
export function parametersCard({ config, parent, parameters }) {
  const otherParameters = parameters.filter((parameter) => !isMain(parameter));
  return card("parameters", h("h2", null, "Parameters"),
    !parent && h("p", { class: "dim" }, "To change a value, run ", h("code", null, `ringrift-node configs set ${config} NAME=VALUE`)),
    stageSections(parameters.filter(isMain).sort((a, b) => b.is_job_parameter - a.is_job_parameter)),
    otherParameters.length > 0 && h("details", { key: `others ${otherParameters.map(describeValue)}`, unmanaged: true }, h("summary", null, pluralize(otherParameters.length, "other setting")), stageSections(otherParameters)));
}
