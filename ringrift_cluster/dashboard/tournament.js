// The dialog that shows a tournament's standings and matches.

import { h } from "./dom.js";
import { post, read } from "./api.js";
import { badge } from "./badges.js";
import { conditionsSection } from "./conditions.js";
import { hasScope } from "./polling.js";
import { describeUnfinishedWork } from "./test_page.js";
import { join, number, shortenDigests, signed } from "./text.js";

/** Group matches by bracket section and then by round, in playing order. Match "upper-2.1" is in round "upper-2". */
function groupByRound(matches) {
  const sections = Map.groupBy(matches, (match) => /^[a-z]+/.exec(match.match)?.[0] ?? "");
  return [...sections].map(([section, sectionMatches]) => [section, [...Map.groupBy(sectionMatches, (match) => (section ? match.match.split(".")[0] : match.round)).values()]]);
}

function matchItem(match, playerName) {
  const side = (player, points) => h("span", { class: match.winner && match.winner === player ? "won" : null },
    h("span", null, player === null ? "…" : player ? playerName(player) : "no opponent"), h("span", null, match.games ? points : ""));
  return h("li", { class: match.status, title: match.note || null }, side(match.a, match.points_a), side(match.b, match.points_b));
}

const describePlayerFaults = ({ crashes, time_losses: timeLosses }) => Number.isInteger(crashes) && `crashes: ${number(crashes)}, time losses: ${number(timeLosses)}`;

export const tournamentBadge = ({ status }) => badge(status, status, status === "abandoned" ? "bad" : undefined);
export const tournamentTitle = ({ config, format, description }) => `${config} ${format}${description ? `: ${description}` : " tournament"}`;

export async function tournamentDialog(id, actionForm) {
  const tournament = await read(`tournament/bracket?tournament_id=${encodeURIComponent(id)}`);
  const playerName = (player) => tournament.names[player] ?? shortenDigests(player);
  return {
    title: tournamentTitle(tournament),
    live: tournament.status === "running",
    body: [
      h("p", { class: "lead" }, tournamentBadge(tournament), " ", join([tournament.winner && `${playerName(tournament.winner)} won`, tournament.reason, `${tournament.matches_done} of ${tournament.matches.filter((match) => match.a !== "" && match.b !== "").length} matches finished`, id])),
      h("table", null,
        h("thead", null, h("tr", null, ["Rank", "Player", "Points", "Won–drawn–lost", "Elo (95 % CI)"].map((title, n) => h("th", { scope: "col", class: n > 1 ? "number" : null }, title)))),
        h("tbody", null, tournament.standings.map((standing) => h("tr", null,
          h("td", null, standing.place), h("td", null, playerName(standing.player), h("span", { class: "dim" }, join([standing.note, describePlayerFaults(standing)]))),
          h("td", { class: "number" }, standing.points), h("td", { class: "number" }, `${standing.won}–${standing.drawn}–${standing.lost}`),
          h("td", { class: "number" }, standing.elo === null ? "" : `${signed(standing.elo)} ± ${number(standing.elo_error)}`))))),
      groupByRound(tournament.matches).map(([section, columns]) => [
        h("h3", null, section ? `${section[0].toUpperCase()}${section.slice(1)}` : "Matches"),
        h("div", { class: "bracket", tabindex: 0, role: "region", "aria-label": `Matches ${section}` }, columns.map((column) => h("ol", null, column.map((match) => matchItem(match, playerName))))),
      ]),
      conditionsSection(tournament.conditions, "h3"),
      hasScope("submit") && tournament.status === "running" && [
        h("h3", null, "Cancel the tournament"),
        h("p", null, await describeUnfinishedWork(id), " The tournament ends without a winner. Recorded games still count toward the ratings."),
        actionForm("Cancel tournament", (reason) => post("tournament/cancel", { tournament_id: id, reason }), { scope: "submit", danger: true }),
      ],
    ],
  };
}
