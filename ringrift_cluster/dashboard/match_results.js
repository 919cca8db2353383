// The table of a model's results against its opponents. All Elo differences in a table share one scale.

import { h } from "./dom.js";
import { differenceBar, differenceScale, formatScore, scaleAxis } from "./elo_bars.js";
import { modelLink } from "./model_widgets.js";
import { formatEloEstimate, formatEloInterval, shortenDigests } from "./text.js";

export const toScore = ({ won, drawn, lost }) => ({ wins: won, draws: drawn, losses: lost });

/** Name an opponent. Its search settings are shown only if the model has met it with several. */
function opponentLabel({ player }, results, names) {
  const [digest, engine] = player.split("@");
  if (!engine) return shortenDigests(player);
  const isAmbiguous = results.filter((result) => result.player.startsWith(digest)).length > 1;
  return [modelLink(digest, names[digest] ?? shortenDigests(digest)), isAmbiguous && h("span", { class: "dim" }, shortenDigests(engine))];
}

/** Render the `opponents` of `GET /models/DIGEST`, with the strongest opponent first. */
export function matchResults(results, names) {
  const scale = differenceScale(results);
  const header = (title, className) => h("th", { scope: "col", class: className }, title);
  return h("table", { class: "match-results" },
    h("thead", null, h("tr", null, header("Opponent"), header("Won–drawn–lost", "number"), header("Elo (95 % CI)", "number"), header([h("span", { class: "unseen" }, "Interval"), scaleAxis(scale)], "bar-column"))),
    h("tbody", null, results.toSorted((a, b) => a.elo - b.elo).map((result) => h("tr", null,
      h("td", null, opponentLabel(result, results, names)),
      h("td", { class: "number" }, formatScore(toScore(result))),
      h("td", { class: "number" }, formatEloEstimate(result), h("span", { class: "dim" }, formatEloInterval(result))),
      h("td", { class: "bar-column" }, differenceBar(result, scale))))));
}
