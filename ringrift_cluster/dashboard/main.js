// Entry point. Polls the cluster every few seconds while the tab is visible, and renders the view that the URL selects.

import { parseAddress } from "./address.js";
import { isRejection } from "./api.js";
import { h, render } from "./dom.js";
import { POLL_INTERVAL_MS, failedSources, findOldestPollMs, poll, store, withCommonSources } from "./polling.js";
import { branches } from "./branches.js";
import { cluster } from "./cluster.js";
import { compare } from "./compare.js";
import { config } from "./config.js";
import { curves } from "./curves.js";
import { games } from "./games.js";
import { job } from "./job.js";
import { loadRequestedNames } from "./job_names.js";
import { items, jobs } from "./jobs.js";
import { model } from "./model.js";
import { models } from "./models.js";
import { collectAlerts } from "./alerts.js";
import { node } from "./node.js";
import { nodes } from "./nodes.js";
import { play } from "./play.js";
import { queue } from "./queue.js";
import { outageBanner } from "./outage_banner.js";
import { strength } from "./strength.js";
import { testPage } from "./test_page.js";
import { tests } from "./tests.js";
import { refreshDialog } from "./dialog.js";
import { ignoreRepeatedInput } from "./repeated_input.js";
import { signInPage } from "./session.js";
import { formatTime, number, pluralize } from "./text.js";
import { errorMessage } from "./widgets.js";

/**
 * The views, keyed by the first segment of the URL fragment.
 *
 * Views with a `title` appear in the navigation bar, in this order. The other views highlight their `parentView` there.
 * `sources` returns the shared data sources to poll, `load(name, params)` fetches data that only this view uses, and
 * `draw(name, data, params)` renders the view. `pollIntervalMs(data)` can shorten the polling interval.
 */
const VIEWS = { strength, models, curves, branches, tests, games, queue, jobs, nodes, cluster, config, model, compare, node, play, job, items, abtest: testPage, gating: testPage };
const THEMES = [undefined, "light", "dark"];
const THEME_STORAGE_KEY = "ringrift-theme";
/** Data counts as old once it has missed about two polls. */
const OLD_DATA_MS = 3 * POLL_INTERVAL_MS;
const byId = (id) => document.getElementById(id);
let view = parseAddress("#strength");
/** The result of the view's last `load`: {address, path, data, loadedMs, error}. */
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
  const selected = parseAddress(location.hash || "#strength");
  if (!Object.hasOwn(VIEWS, selected.viewName) || view.address === selected.address) return false;
  view = selected;
  return true;
}

async function loadViewData() {
  const { viewName, name, params, address, path } = view;
  let result;
  try {
    result = { data: await VIEWS[viewName].load?.(name, params), loadedMs: Date.now() };
  } catch (error) {
    // Keep showing the previous data after a transient failure, but not if the request itself was rejected.
    result = { ...(viewData.address === address && !isRejection(error) && viewData), error };
  }
  if (view.address === address) viewData = { ...result, address, path };
}

function viewContent() {
  const { viewName, name, params, path } = view;
  if (store.isSignedOut) return signInPage(store.error);
  if (!store.status || (VIEWS[viewName].load && viewData.path !== path)) return h("h1", null, "Loading…");
  if (VIEWS[viewName].load && !viewData.loadedMs) return [h("h1", null, name || "This view could not be loaded"), h("p", { class: "bad" }, errorMessage(viewData.error))];
  return VIEWS[viewName].draw(name, viewData.data, params);
}

/** Return the time of the data on display if it is left from an earlier visit or a hidden tab, and otherwise 0. */
function findOldDataMs() {
  const loadedMs = (viewData.path === view.path && !viewData.error && viewData.loadedMs) || Infinity;
  const oldestMs = Math.min(findOldestPollMs(VIEWS[view.viewName].sources()), loadedMs);
  return Date.now() - oldestMs > OLD_DATA_MS ? oldestMs : 0;
}

/** Name the data on display that is being replaced or could not be refreshed. */
function freshnessNotes(oldDataMs) {
  if (store.error || !store.status) return [];
  if (oldDataMs) return h("p", null, `Showing old data, as of ${formatTime(oldDataMs)}. Updating…`);
  if (viewData.path === view.path && viewData.address !== view.address) return h("p", null, "Loading…");
  const failures = failedSources(withCommonSources(VIEWS[view.viewName].sources()));
  if (viewData.address === view.address && viewData.error && viewData.loadedMs) failures.push({ title: "data of this view", receivedMs: viewData.loadedMs, error: viewData.error });
  return failures.map(({ title, receivedMs, error }) => h("p", null, `The ${title} could not be ${receivedMs ? `updated since ${formatTime(receivedMs)}` : "loaded"}: ${error.message}`));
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

function footer({ node_id: nodeId, role, version, applied, leader_id: leader }) {
  return [`node ${nodeId} (${role}) · release ${version} · applied index ${number(applied)} · `, h("a", { href: "#cluster" }, leader ? `leader ${leader}` : "no leader"), " · ", h("a", { href: "docs" }, "API reference")];
}

function draw() {
  const alerts = collectAlerts();
  const isLive = VIEWS[view.viewName].isLiveWithoutLeader && !store.error;
  const banner = outageBanner(isLive);
  const oldDataMs = findOldDataMs();
  render(byId("views"), !store.isSignedOut && Object.entries(VIEWS).filter(([, { title }]) => title).map(([viewName, { title }]) =>
    h("a", { href: `#${viewName}`, "aria-current": [view.viewName, VIEWS[view.viewName].parentView].includes(viewName) ? "page" : null }, title)));
  render(byId("controls"), controls(alerts));
  render(byId("standstill"), banner);
  render(byId("freshness"), freshnessNotes(oldDataMs));
  render(byId("main"), h("div", { key: view.path, id: view.viewName, class: "view" }, viewContent()));
  render(byId("foot"), store.status && footer(store.status));
  document.body.classList.toggle("stale", Boolean((banner && !isLive) || oldDataMs));
  document.title = `${banner ? "✕ " : alerts.length ? `(${alerts.length}) ` : ""}${store.status ? `${store.status.node_id} · ` : ""}ringrift-cluster`;
  loadRequestedNames().then((hasNewNames) => hasNewNames && draw());
}

let pollTimer = 0;
let isPolling = false;
let isPollRequested = false;

async function loadAndDraw() {
  await poll(VIEWS[view.viewName].sources());
  // The reload discards the data that the token has read.
  if (store.isSignedOut && store.status) return location.reload();
  if (!store.error) {
    await loadViewData();
    // Building the view requests the names of new jobs, which would otherwise be drawn as IDs for a moment.
    viewContent();
    await loadRequestedNames();
  }
  draw();
  if (store.isSignedOut) document.querySelector("#sign-in input").focus();
  else await refreshDialog();
}

async function pollAndDraw() {
  clearTimeout(pollTimer);
  isPollRequested = isPolling;
  if (document.hidden || isPolling || store.isSignedOut) return;
  isPolling = true;
  // An error in one view must not end the polling.
  await loadAndDraw().catch(reportError);
  isPolling = false;
  const intervalMs = (viewData.address === view.address && VIEWS[view.viewName].pollIntervalMs?.(viewData.data)) || POLL_INTERVAL_MS;
  // Add jitter so that tabs that were opened together do not keep polling at the same time.
  pollTimer = setTimeout(pollAndDraw, isPollRequested ? 0 : intervalMs * (0.9 + 0.2 * Math.random()));
}

ignoreRepeatedInput();
setTheme(localStorage.getItem(THEME_STORAGE_KEY) || undefined);
selectView();
draw();
document.addEventListener("visibilitychange", draw);
document.addEventListener("visibilitychange", pollAndDraw);
addEventListener("poll", pollAndDraw);
addEventListener("online", pollAndDraw);
addEventListener("draw", draw);
addEventListener("resize", draw);
addEventListener("hashchange", () => {
  // The skip link must not replace the view's address, which holds its filters.
  if (location.hash === "#main") history.replaceState(null, "", view.address);
  const previousPath = view.path;
  if (!selectView()) return;
  draw();
  // Do not wait for a poll in progress, which can take seconds while a voter hangs.
  if (store.status) loadViewData().then(draw);
  if (view.path === previousPath) return;
  scrollTo(0, 0);
  byId("main").focus({ preventScroll: true });
  pollAndDraw();
});
addEventListener("closed", () => history.replaceState(null, "", view.address));
pollAndDraw();
