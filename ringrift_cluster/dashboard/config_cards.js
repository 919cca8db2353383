// The configs on the home page: a card with the Elo curve, the pipeline and a game, or a row of a table.

import { h, table } from "./dom.js";
import { withParams } from "./address.js";
import { branchesLink } from "./branch_groups.js";
import { cardWidth } from "./cards.js";
import { explainPeriodMarks } from "./champions.js";
import { championLine, describeGain, eloChart, eloSparkline, selectTimeRange } from "./elo_chart.js";
import { withJobLinks } from "./job_names.js";
import { STAGE_TITLES, bottleneckNote, configBadge, findProblem, stageBadge, stageList } from "./pipeline.js";
import { hasScope, store } from "./polling.js";
import { recentGame } from "./recent_game.js";
import { capitalizeMessage, formatRating, join, margin95, number, pluralize, signed } from "./text.js";
import { link, scrollable } from "./widgets.js";

const MAX_LISTED_BRANCHES = 4;

/** Return the width of the chart in a card. The numbers are those of `.config-body` in home.css. */
const cardChartWidth = () => cardWidth() - (innerWidth > 1100 ? 320 + 200 + 2 * 28 : 0);

/** Render the button that pauses or resumes a config, if the user may do so and the cluster is not paused as a whole. */
export function pauseButton(row) {
  if (!hasScope("admin") || row.parent || !row.stages.length || store.status.paused) return null;
  return h("a", { class: "button", href: `#pause-config/${encodeURIComponent(row.config)}` }, row.state === "paused" ? "Resume …" : "Pause …");
}

export function ratingSummary(history) {
  const { champion, gain } = history;
  return champion && h("p", { class: "rating" },
    h("strong", null, number(champion.elo)), h("span", { class: "dim" }, `± ${number(margin95(champion.stderr))} Elo`),
    h("span", { class: gain > 0 ? "gain" : gain < 0 ? "bad" : "dim" }, describeGain(history)));
}

function branchList(config, branchRows) {
  const running = branchRows.filter((row) => row.stages.length).toSorted((a, b) => Boolean(findProblem(b)) - Boolean(findProblem(a)));
  const allBranches = branchesLink(config, store.status.branches, config);
  return allBranches && h("footer", null,
    h("ul", null, running.slice(0, MAX_LISTED_BRANCHES).map((row) => h("li", { key: row.config, "data-config": row.config },
      h("a", { href: `#config/${encodeURIComponent(row.config)}` }, row.config.slice(config.length + 1)), configBadge(row), h("span", { class: "dim" }, row.activity)))),
    h("p", { class: "dim" }, allBranches));
}

export function configCard({ row, history, branchRows }, kind) {
  const { config } = row;
  const problem = findProblem(row);
  const isStopped = ["paused", "idle"].includes(row.state) && !["paused", "cluster paused"].includes(row.activity);
  const marks = explainPeriodMarks(history.steps);
  return h("section", { key: config, class: `card config-card${problem ? ` ${problem.state}` : ""}`, "data-config": config, "aria-label": config },
    h("header", null,
      h("h2", null, link("config", config), configBadge(row)),
      h("p", { class: "dim" },
        row.champion && ["Champion ", h("a", { href: `#model/${row.champion_digest}` }, row.champion), " · "],
        join([pluralize(row.promotions, "promotion"), pluralize(row.games, "game"), isStopped && capitalizeMessage(row.activity)])),
      pauseButton(row)),
    h("div", { class: "config-body" },
      h("div", { class: "elo" }, ratingSummary(history), eloChart([championLine(history, kind)], { width: cardChartWidth(), height: history.champion ? 200 : 230, unit: "" }), marks && h("p", { class: "dim" }, marks)),
      row.stages.length ? stageList(row) : h("p", { class: "empty" }, "This node has not reported the state of the pipeline."),
      recentGame(config)),
    row.bottleneck?.kind !== "selfplay" && bottleneckNote(row),
    branchList(config, branchRows));
}

/** Render configs as a table. Their curves share both axes, so that they can be compared. */
export function configTable(entries) {
  const lines = entries.map(({ history }) => championLine(history));
  const ratings = lines.flatMap((line) => line.points.map((point) => point.y));
  const range = { ...selectTimeRange(lines), low: Math.min(...ratings), high: Math.max(...ratings) };
  const stageCell = (stage, row) => stage && [stageBadge(stage, row), h("span", { class: "dim", title: stage.detail || null }, stage.summary)];
  return h("section", { key: "other configs", id: "other-configs", class: "card" },
    h("h2", null, pluralize(entries.length, "more config"), ratings.length > 0 && h("small", null, `the curves share a scale from ${number(range.low)} to ${number(range.high)} Elo`)),
    scrollable("More configs", table(["Config", "Elo", "24 h", "Curve", ...Object.values(STAGE_TITLES)], entries.map(({ row, history }, index) => [
      [link("config", row.config), h("span", { class: "dim" }, join([row.champion, pluralize(row.games, "game")]))],
      history.champion ? formatRating(history.champion) : "–", history.gain ? signed(history.gain) : "–",
      eloSparkline(lines[index].points, range, `Elo of ${row.config}`), ...[0, 1, 2].map((position) => stageCell(row.stages[position], row)),
    ]), [1, 2])),
    entries.filter(({ row }) => row.required_action).map(({ row }) =>
      h("p", { key: row.config, class: "required-action" }, link("config", row.config), ": ", withJobLinks(row.required_action))));
}

/** Render the configs without training, which have no champions to chart. */
export const matchOnlyCard = (rows) => rows.length > 0 && h("section", { key: "matches", id: "evaluation-only", class: "card" },
  h("h2", null, "Configs that only play matches"),
  h("ul", null, rows.map((row) => h("li", { key: row.config },
    link("config", row.config), configBadge(row), h("span", { class: "dim" }, row.activity), h("a", { href: withParams("#tests", { config: row.config }) }, "Show its tests")))));
