// Elements that several views share: links, definition lists, filters and tables that the server sorts and pages.

import { h, withInlineCode } from "./dom.js";
import { setParams } from "./address.js";
import { computeAgeMs, store } from "./polling.js";
import { capitalizeMessage, formatDuration, number, shortenDigests } from "./text.js";

export const PAGE_SIZE = 50;
const TYPING_DELAY_MS = 300;

export const link = (viewName, name) => h("a", { href: `#${viewName}/${encodeURIComponent(name)}` }, shortenDigests(name));
export const ago = (ms) => (ms ? `${formatDuration(computeAgeMs(ms))} ago` : "");
export const loading = () => h("p", { class: "dim" }, "Loading…");

/** Render the message of an error as a sentence. */
export const errorMessage = ({ message }) => withInlineCode(capitalizeMessage(shortenDigests(message)).replace(/(?<![.!?])$/, "."));

/** Return the width of a chart in a layout with some columns. The minimum keeps the axes valid in a collapsed window. */
export const chartWidth = (columns = 1) => Math.max(Math.floor((Math.min(document.documentElement.clientWidth - 40, 1200) - 20 * (columns - 1)) / columns), 200);

/** Render [name, value] pairs as a definition list, omitting pairs without a value. */
export const definitionList = (rows) => h("dl", null, rows.filter(([, value]) => value).map(([name, value]) => [h("dt", null, name), h("dd", null, value)]));

/** Render the entries of an object, such as the parameters of a work item, or return null if it has none. */
export const valueList = (values) => (Object.keys(values).length
  ? h("ul", { class: "values" }, Object.entries(values).map(([name, value]) => h("li", null, h("span", { class: "dim" }, name), " ", shortenDigests(value))))
  : null);

/** Render links that switch between related views. `tabs` lists [URL fragment, title, whether it is selected]. */
export const tabLinks = (tabs) => h("p", { class: "choices" }, tabs.map(([href, title, isSelected]) => h("a", { class: "button", href, "aria-current": isSelected ? "page" : null }, title)));

/** Return the changes that set a filter and go back to the first page. */
const filterChange = (name, value) => ({ [name]: value, offset: "", after: "" });

let typingTimer = 0;
// A search that is still pending must not be applied to the next view.
addEventListener("popstate", () => clearTimeout(typingTimer));

/** Render an input that sets the parameter `name` when the user pauses typing. */
export function inputFilter(label, name, params, attributes = {}) {
  const oninput = ({ target }) => {
    clearTimeout(typingTimer);
    typingTimer = setTimeout(() => setParams(filterChange(name, target.value)), TYPING_DELAY_MS);
  };
  return h("label", { key: name }, label, h("input", { type: "search", name, value: params[name] ?? "", maxlength: 128, autocomplete: "off", controlled: true, oninput, ...attributes }));
}

/** Render a menu that sets the parameter `name`. An option is a value or [value, title]. The first is the default. */
export function selectFilter(label, name, params, options) {
  const pairs = options.map((option) => (Array.isArray(option) ? option : [option, option]));
  const selected = params[name] ?? pairs[0][0];
  if (!pairs.some(([value]) => value === selected)) pairs.push([selected, selected]);
  return h("label", { key: name }, label, h("select", { name, controlled: true, onchange: ({ target }) => setParams(filterChange(name, target.value)) },
    pairs.map(([value, title]) => h("option", { value, selected: value === selected }, title))));
}

export const filterBar = (...filters) => h("div", { key: "filters", class: "filters" }, filters);
export const ALL = ["", "all"];
export const configNames = () => [...new Set([...Object.keys(store.status.totals), ...store.status.evaluation_only_configs])].filter(Boolean).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));

/** Wrap a table so that it scrolls sideways if the screen is too narrow for it. */
export const scrollable = (label, content) => h("div", { key: label, class: "scroll sideways", tabindex: 0, role: "region", "aria-label": label }, content);

function columnHeader({ title, sort, numeric, optional }, params, defaultSort) {
  const isSorted = sort === (params.sort ?? defaultSort);
  const isDescending = params.descending === "true";
  const onclick = () => setParams({ sort, descending: (isSorted ? !isDescending : numeric && sort !== "age") && "true", offset: "" });
  return h("th", { scope: "col", class: cellClass({ numeric, optional }), "aria-sort": isSorted && (isDescending ? "descending" : "ascending") },
    sort ? h("button", { name: sort, onclick }, title) : title);
}

const cellClass = ({ numeric, optional }) => [numeric && "number", optional && "optional"].filter(Boolean).join(" ") || null;

function pager(rowCount, total, offset) {
  const pageButton = (title, name, to, isEnabled) => h("button", { name, disabled: !isEnabled, onclick: () => setParams({ offset: to }) }, title);
  return h("p", { key: "pager", class: "pager" },
    h("span", { class: "dim", role: "status" }, rowCount ? `${number(offset + 1)} to ${number(offset + rowCount)} of ${number(total)}` : total ? "This page is empty." : "No rows match."),
    (offset > 0 || total > rowCount) && [
      pageButton("Previous", "previous", Math.max(Math.min(offset, total) - PAGE_SIZE, 0), offset > 0),
      pageButton("Next", "next", offset + PAGE_SIZE, offset + rowCount < total),
    ]);
}

/**
 * Render one page of a table that the server sorts and pages.
 *
 * A column has a `title`, a function `cell` that renders a row's value and, if it is sortable, the server's `sort` key.
 * A `numeric` column is right-aligned, and an `optional` column is hidden on narrow screens.
 */
export function pagedTable(label, columns, { rows, total }, params, { defaultSort, rowKey }) {
  return [
    scrollable(label, h("table", { class: "paged" },
      h("thead", null, h("tr", null, columns.map((column) => columnHeader(column, params, defaultSort)))),
      h("tbody", null, rows.map((row) => h("tr", { key: row[rowKey] }, columns.map((column) => h("td", { class: cellClass(column) }, column.cell(row)))))))),
    pager(rows.length, total, Number(params.offset ?? 0)),
  ];
}
