// Elements that describe a model, and the buttons that act on it. A `row` is a row of `GET /search/models`.

import { h } from "./dom.js";
import { withParams } from "./address.js";
import { badge } from "./badges.js";
import { artifactButton } from "./download.js";
import { hasScope, readCached } from "./polling.js";
import { formatRating, join, pluralize } from "./text.js";

export const UNANCHORED_NOTE = "No games connect this model to a baseline, so only differences from its opponents are meaningful.";

/** Fetch the rows of some models, in the order of their digests. The names are those used in `config`. */
export async function readModelRows(digests, config) {
  if (!digests.length) return [];
  const { rows } = await readCached(withParams("search/models", { config, models: digests.join(",") }), 9, 60);
  return digests.map((digest) => rows.find((row) => row.digest === digest)).filter(Boolean);
}

export const modelLink = (digest, name) => h("a", { href: `#model/${digest}` }, name);
export const modelsAddress = (config) => `#models/${encodeURIComponent(config)}`;
export const compareAddress = (config, a, b) => withParams(`#compare/${encodeURIComponent(config)}`, { a, b });

export function statusBadge({ status, gating, skipped }) {
  if (skipped) return badge("skipped", "skipped", "neutral");
  if (status === "candidate" && gating?.result === "running") return badge("running", "gating");
  if (status === "former") return badge(status, h("span", null, "former", h("span", { class: "long-form" }, " champion")));
  return badge(status, status, status === "candidate" ? "waiting" : undefined);
}

const tag = (name, text = name) => h("span", { class: `tag ${name}` }, text);
export const modelTags = ({ pinned, stored, imported }) => [pinned && tag("pinned"), imported && tag("imported"), !stored && tag("deleted", "file deleted")];
export const modelBadges = (row) => h("span", { class: "badges" }, statusBadge(row), modelTags(row));

/** Return a model's rating as an entry of `keyFigures`. */
export const ratingFigure = ({ rating }) => ["Elo (95 % CI)", rating ? formatRating(rating) : "not rated", rating && join([pluralize(rating.games, "game"), !rating.anchored && "not connected to a baseline"])];

/** Render the actions that the token permits and that are possible for a model. */
export function modelActions(row) {
  const { digest, config, generation, status, stored } = row;
  const dialogLink = (kind, text) => h("a", { key: kind, class: "button", href: `#${kind}/${digest}` }, text);
  // Of several initial models with the same generation, only the newest has that name.
  const ownName = row.name.endsWith(`g${generation}`) ? `g${generation}` : digest.slice(0, 12);
  return [
    stored && hasScope("submit") && h("a", { key: "play", class: "button", href: `#play/${encodeURIComponent(config)}/${ownName}` }, `Play against ${row.name}`),
    stored && hasScope("submit") && dialogLink("test", "Test …"),
    stored && hasScope("admin") && status !== "champion" && dialogLink("promote", status === "former" ? "Restore as champion …" : "Promote …"),
    (stored || row.pinned) && hasScope("admin") && dialogLink("keep", row.pinned ? "Unpin …" : "Pin …"),
    stored && artifactButton(digest, `${config}-${ownName}`, "Download"),
  ];
}

/** Render links to the pages above the current one. `links` lists [URL fragment, title]. */
export const breadcrumbs = (links) => h("nav", { class: "breadcrumbs", "aria-label": "Breadcrumbs" }, links.map(([href, title]) => h("a", { href }, title)));
