// Dialogs to promote and to pin a model.

import { h } from "./dom.js";
import { withParams } from "./address.js";
import { post, read, recordPath } from "./api.js";
import { formatRating } from "./text.js";

const describeModel = ({ name, rating }) => (rating ? `${name} (${formatRating(rating)} Elo)` : name);

export async function promoteDialog(digest, actionForm) {
  const { model: { config } } = await read(recordPath("models", digest));
  const { rows: [row], champion } = await read(withParams("search/models", { config, models: digest }));
  if (row.status === "champion") return { title: `${row.name} is the champion of ${config}`, body: [h("p", null, "Self-play uses this model.")] };
  const [verb, preposition, path] = row.status === "former" ? ["Restore", "as", "models/rollback"] : ["Promote", "to", "models/promote"];
  const effect = champion ? `replaces the champion ${describeModel(champion)}` : "becomes the first champion";
  return {
    title: `${verb} ${row.name} ${preposition} champion of ${config}`,
    body: [
      h("p", null, `${describeModel(row)} ${effect}, regardless of test results. Self-play switches to ${row.name} immediately. No models or games are deleted.`),
      // With `previous`, the request fails if the champion has changed since the dialog named it.
      actionForm(`${verb} ${row.name}`, (reason) => post(path, { config, model: digest, previous: champion?.digest, reason }), { defaultReason: "requested by an operator" }),
    ],
  };
}

export async function keepDialog(digest, actionForm) {
  const { model } = await read(recordPath("models", digest));
  const name = `g${model.generation}`;
  const setPinned = (reason) => post("models/keep", { config: model.config, model: digest, keep: !model.kept, reason });
  return {
    title: `${model.config} ${name} is ${model.kept ? "pinned" : "not pinned"}`,
    body: [
      h("p", null, "Pinning a model protects it from deletion, together with the files needed to reproduce it: its training games, its parent model and its code version."),
      actionForm(`${model.kept ? "Unpin" : "Pin"} ${name}`, setPinned),
    ],
  };
}
