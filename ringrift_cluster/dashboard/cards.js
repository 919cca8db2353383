// Lays out content on cards.

import { h } from "./dom.js";
import { chartWidth } from "./widgets.js";

/** Return the width of a chart inside a card, in a layout with some columns. It excludes the padding in style.css. */
export const cardWidth = (columns = 1) => Math.max(chartWidth(columns) - (innerWidth > 600 ? 42 : 18), 200);

export const card = (id, ...children) => h("section", { key: id, id, class: "card" }, children);
