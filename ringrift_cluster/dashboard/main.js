// Entry point. Polls the cluster every few seconds while the tab is visible, and renders the view that the URL selects.

import { decodeName } from "./api.js";
import { h, render } from "./dom.js";
import { POLL_INTERVAL_MS, poll, store } from "./polling.js";
import { branches } from "./branches.js";
import { config } from "./config.js";
import { games } from "./games.js";
import { machines } from "./machines.js";
import { model } from "./model.js";
import { collectAlerts } from "./alerts.js";
import { node } from "./node.js";
import { play } from "./play.js";
import { queue } from "./queue.js";
import { outageBanner } from "./outage_banner.js";
import { strength } from "./strength.js";
import { openDialog } from "./dialog.js";
import { number, pluralize } from "./text.js";

/**
 * The views, keyed by the first segment of the URL fragment.
 *
 * Views with a `title` appear in the navigation bar, in this order. The other views show one object, which the URL
 * identifies, and highlight their `parentView` in the navigation bar. `sources` returns the shared data sources to
 * poll, `idleNodesToExplain` returns the nodes whose idle reason is fetched, `load` fetches data that only this view
 * uses, and `draw` renders the view.
 */
const VIEWS = { strength, branches, games, machines, queue, config, model, node, play };
const THEMES = [undefined, "light", "dark"];
const THEME_STORAGE_KEY = "ringrift-theme";
const byId = (id) => document.getElementById(id);
let view = { viewName: "strength", name: "", address: "#strength" };
let viewData = {};

function setTheme(theme) {
  if (theme) document.documentElement.dataset.theme = theme;
  else delete document.documentElement.dataset.theme;
  localStorage.setItem(THEME_STORAGE_KEY, theme ?? "");
}

const nextTheme = () => {
  setTheme(THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % THEMES.length]);
  draw();
};

/**
 * Select the view from the URL, and return whether it changed. A dialog's URL keeps the current view behind the dialog.
 */
function selectView() {
  const [, viewName, name = ""] = /^#?([^/]*)(?:\/(.*))?$/s.exec(location.hash || "#strength");
  if (!Object.hasOwn(VIEWS, viewName) || view.address === location.hash) return false;
  view = { viewName, name: decodeName(name), address: location.hash || "#strength" };
  return true;
}

async function loadViewData() {
  const { viewName, name, address } = view;
  try {
    viewData = { address, data: await VIEWS[viewName].load?.(name) };
  } catch (error) {
    if (viewData.address !== address || error.status) viewData = { address, error };
  }
}

function viewContent() {
  const { viewName, name, address } = view;
  if (!store.status || (VIEWS[viewName].load && viewData.address !== address)) return h("h1", null, "Loading…");
  return viewData.error && VIEWS[viewName].load ? [h("h1", null, name), h("p", { class: "bad" }, viewData.error.message)] : VIEWS[viewName].draw(name, viewData.data);
}

/** Scroll to the alerts, which are far below the charts on a phone. */
const scrollToAlerts = () => setTimeout(() => byId("needs")?.scrollIntoView({ block: "center" }), 50);

function controls(alerts) {
  return [
    alerts.length > 0 && h("a", { key: "needs", class: "alert-count", href: "#strength", onclick: scrollToAlerts }, pluralize(alerts.length, "alert")),
    store.rights?.name && h("a", { key: "token", href: "#token", title: "Change the API token" }, `${store.rights.name} (${store.rights.scope})`),
    h("button", { key: "theme", onclick: nextTheme, title: "Switch between the light, dark and system themes" }, `Theme: ${document.documentElement.dataset.theme ?? "auto"}`),
  ];
}

function footer({ cluster_id: cluster, node_id: node, role, version, term, applied, leader_id: leader }) {
  return [`cluster ${cluster} · node ${node} (${role}) · release ${version} · ${leader ? `leader ${leader}` : "no leader"} · term ${term} · applied index ${number(applied)} · `, h("a", { href: "openapi.json" }, "HTTP API")];
}

function draw() {
  const alerts = collectAlerts();
  const banner = outageBanner();
  render(byId("views"), Object.entries(VIEWS).filter(([, { title }]) => title).map(([viewName, { title }]) =>
    h("a", { href: `#${viewName}`, "aria-current": [view.viewName, VIEWS[view.viewName].parentView].includes(viewName) ? "page" : null }, title)));
  render(byId("controls"), controls(alerts));
  render(byId("standstill"), banner);
  render(byId("main"), h("div", { key: view.address, id: view.viewName, class: "view" }, viewContent()));
  render(byId("foot"), store.status && footer(store.status));
  document.body.classList.toggle("stale", Boolean(banner));
  document.title = `${banner ? "✕ " : alerts.length ? `(${alerts.length}) ` : ""}${store.status ? `${store.status.node_id} · ` : ""}ringrift-cluster`;
}

let pollTimer = 0;
let isPolling = false;

async function pollAndDraw() {
  clearTimeout(pollTimer);
  if (document.hidden || isPolling) return;
  isPolling = true;
  const { sources, idleNodesToExplain } = VIEWS[view.viewName];
  await poll(sources(), idleNodesToExplain);
  if (!store.error) await loadViewData();
  isPolling = false;
  if (store.error?.status === 401 && location.hash !== "#token" && !byId("detail").open) location.hash = "#token";
  draw();
  // Stop polling until the user enters another token.
  if (store.error?.status === 401) return;
  // Add jitter so that tabs that were opened together do not keep polling at the same time.
  pollTimer = setTimeout(pollAndDraw, POLL_INTERVAL_MS * (0.9 + 0.2 * Math.random()));
}

setTheme(localStorage.getItem(THEME_STORAGE_KEY) || undefined);
selectView();
draw();
document.addEventListener("visibilitychange", pollAndDraw);
addEventListener("poll", pollAndDraw);
addEventListener("draw", draw);
addEventListener("resize", draw);
addEventListener("hashchange", () => {
  if (!selectView()) return;
  draw();
  scrollTo(0, 0);
  byId("main").focus({ preventScroll: true });
  pollAndDraw();
});
addEventListener("closed", () => history.replaceState(null, "", view.address));
pollAndDraw().then(openDialog);
