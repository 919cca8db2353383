// The Models view, which lists the generations of one config. Selected models can be compared or acted on.

import { h } from "./dom.js";
import { setParams, withParams } from "./address.js";
import { parentGame } from "./branch_groups.js";
import { emptyBar, formatScore, keyFigures, ratingBar, ratingScale, scaleAxis } from "./elo_bars.js";
import { UNANCHORED_NOTE, compareAddress, modelActions, modelLink, modelTags, modelsAddress, ratingFigure, readModelRows, statusBadge } from "./model_widgets.js";
import { hasScope, readCached, store } from "./polling.js";
import { testAddress } from "./test_table.js";
import { formatRating, number } from "./text.js";
import { ALL, PAGE_SIZE, ago, configNames, filterBar, inputFilter, pagedTable, selectFilter, tabLinks } from "./widgets.js";

const MAX_CONFIG_TABS = 6;
const STATUS_FILTERS = [ALL, ["champion,former", "champions"], ["candidate", "candidates"], ["rejected", "rejected"], ["pinned", "pinned"]];

const selectedDigests = ({ selected = "" }) => selected.split(",").filter(Boolean).slice(-2);
const rootOf = (config) => parentGame(config, store.status.branches);

function defaultConfig() {
  const { totals, evaluation_only_configs: matchOnlyConfigs } = store.status;
  const names = configNames();
  return names.find((name) => totals[name]?.promotions) ?? names.find((name) => !matchOnlyConfigs.includes(name)) ?? names[0];
}

/** Render the choice of a config. The selection is kept within a game, so that a branch can be compared with its parent. */
function configPicker(config, { selected }) {
  const names = [...new Set([...configNames(), config])];
  const address = (name) => withParams(modelsAddress(name), { selected: rootOf(name) === rootOf(config) && selected });
  if (names.length <= MAX_CONFIG_TABS) return names.length > 1 && tabLinks(names.map((name) => [address(name), name, name === config]));
  return h("select", { name: "config", "aria-label": "Config", controlled: true, onchange: ({ target }) => { location.hash = address(target.value); } },
    names.map((name) => h("option", { value: name, selected: name === config }, name)));
}

function championCard(config, champion) {
  const totals = store.status.totals[config];
  return h("section", { key: "champion", id: "champion", class: "card champion-card", "aria-label": "Champion" },
    keyFigures([
      ["Champion", modelLink(champion.digest, champion.name), champion.config === config ? `created ${ago(champion.created_at_ms)}` : `inherited from ${champion.config}`],
      ratingFigure(champion),
      totals && ["Self-play games", number(totals.games), h("a", { href: `#config/${encodeURIComponent(config)}` }, "Training progress")],
    ]),
    h("div", { class: "actions" }, modelActions(champion)));
}

function selectionBar(config, rows) {
  const [first, second] = rows.toSorted((a, b) => b.created_at_ms - a.created_at_ms || b.generation - a.generation);
  const canTestBoth = second && first.stored && second.stored && hasScope("submit");
  return h("div", { key: "selection", id: "selection", class: rows.length ? "selection is-active" : "selection" },
    h("span", { role: "status" }, rows.length ? h("strong", null, second ? `${first.name} and ${second.name}` : first.name) : "Select a model for its actions, or two models to compare them."),
    rows.length > 0 && h("div", { class: "actions" },
      h("a", { key: "compare", class: second ? "button primary" : "button", href: compareAddress(rootOf(config), first.digest, second?.digest) }, "Compare"),
      second ? canTestBoth && h("a", { class: "button", href: `#test/${first.digest}/${second.digest}` }, "Test against each other …") : modelActions(first),
      h("button", { key: "clear", name: "clear", onclick: () => setParams({ selected: "" }) }, "Clear")));
}

function selectBox(row, selected) {
  const isSelected = selected.includes(row.digest);
  const changed = isSelected ? selected.filter((digest) => digest !== row.digest) : [...selected.slice(-1), row.digest];
  return h("button", { class: "select-box", role: "checkbox", "aria-checked": String(isSelected), "aria-label": `Select ${row.name}`, onclick: () => setParams({ selected: changed.join(",") }) });
}

function gatingCell({ gating, note }) {
  const record = gating && [h("a", { href: testAddress({ ...gating, kind: "gating" }) }, gating.result), ` ${formatScore(gating)} against ${gating.opponent}`];
  return [record, note && h("span", { class: "dim" }, note)];
}

function buildColumns(rows, selected) {
  // A rating without a baseline has an arbitrary level, so it cannot share a scale with the others.
  const hasAnchoredRatings = rows.some(({ rating }) => rating?.anchored);
  const isOnScale = ({ rating }) => Boolean(rating) && rating.anchored === hasAnchoredRatings;
  const scale = rows.some(isOnScale) && ratingScale(rows.filter(isOnScale).map((row) => row.rating));
  const ratingCell = ({ rating }) => (rating ? [formatRating(rating), !rating.anchored && h("abbr", { title: UNANCHORED_NOTE }, "*")] : h("span", { class: "dim" }, "not rated"));
  return [
    { title: "Model", cell: (row) => h("span", { class: "model-name" }, selectBox(row, selected), modelLink(row.digest, row.name)) },
    { title: "Verdict", cell: (row) => h("span", { class: "badges" }, statusBadge(row), modelTags(row)) },
    { title: "Parent", cell: (row) => (row.parent ? modelLink(row.parent, row.parent_name) : "–") },
    { title: "Elo (95 % CI)", sort: "elo", numeric: true, cell: ratingCell },
    scale && { title: [h("span", { class: "unseen" }, "Interval"), scaleAxis(scale)], optional: true, cell: (row) => (isOnScale(row) ? ratingBar(row.rating, scale, row.status) : emptyBar(scale)) },
    { title: "Gating test (won–drawn–lost)", optional: true, cell: gatingCell },
    { title: "Created", sort: "age", numeric: true, optional: true, cell: (row) => ago(row.created_at_ms) },
  ].filter(Boolean);
}

const emptyView = (...advice) => h("p", { class: "card empty" }, advice);

export const models = {
  title: "Models",
  sources: () => [],
  async load(name, params) {
    const config = name || defaultConfig();
    if (!config) return {};
    const { text, status, sort, descending, offset } = params;
    const filter = status === "pinned" ? { pinned: "true" } : { status };
    const page = await readCached(withParams("search/models", { config, text, ...filter, sort, descending, offset, limit: PAGE_SIZE }), 9, 60);
    const otherDigests = selectedDigests(params).filter((digest) => !page.rows.some((row) => row.digest === digest));
    return { config, page, otherRows: await readModelRows(otherDigests, config) };
  },
  draw(_, { config, page, otherRows }, params) {
    if (!config) return [h("h1", null, "Models"), emptyView("There is no config yet. To create one, run ", h("code", null, "ringrift-node configs create"), ".")];
    const selected = selectedDigests(params);
    const selectedRows = selected.map((digest) => [...page.rows, ...otherRows].find((row) => row.digest === digest)).filter(Boolean);
    const hasModels = page.total > 0 || params.text || params.status;
    return [
      h("header", { class: "view-header" }, h("h1", null, `Models of ${config}`), configPicker(config, params)),
      page.champion && championCard(config, page.champion),
      hasModels ? h("section", { key: "list", id: "model-list", class: "card", "aria-label": "Generations" },
        filterBar(inputFilter("Generation or digest", "text", params), selectFilter("Show", "status", params, STATUS_FILTERS)),
        selectionBar(config, selectedRows),
        pagedTable("Table of models", buildColumns(page.rows, selected), page, params, { defaultSort: "age", rowKey: "digest" }),
        page.rows.some(({ rating }) => rating && !rating.anchored) && h("p", { class: "more" }, `* ${UNANCHORED_NOTE}`))
        : emptyView(`${config} has no models of its own yet. To import one, run `, h("code", null, `ringrift-node models add ${config} FILE`), "."),
    ];
  },
};
