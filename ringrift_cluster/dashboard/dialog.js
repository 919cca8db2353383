// Shows the modal dialog that the URL fragment selects, such as #work/sp-1, #drain/gpu-1 or #history/games_per_hour.

import { loadRequestedNames } from "./job_names.js";
import { h, render } from "./dom.js";
import { branchActionDialog, startBranchDialog } from "./branch_actions.js";
import { transferDialog } from "./cluster.js";
import { newTestDialog, startTournamentDialog, testDialog } from "./test_form.js";
import { cancelTestDialog } from "./test_page.js";
import { tournamentDialog } from "./tournament.js";
import { keepDialog, promoteDialog } from "./model_actions.js";
import { configPauseDialog, dismissDialog, drainDialog, stopDialog, workDialog } from "./work_dialogs.js";
import { historyDialog } from "./history.js";
import { decodeName, post, read, token } from "./api.js";
import { invalidateCaches, store } from "./polling.js";

const REFRESH_MS = 3_000;
const dialog = document.getElementById("detail");
/** The outcome of the last action, as {text, isError}. */
let feedback = null;
let refreshTimer = 0;

/**
 * Close the dialog and restore the view's URL immediately. The browser's "close" event may fire after the next click.
 */
function closeDialog() {
  clearTimeout(refreshTimer);
  feedback = null;
  dialog.close();
  dispatchEvent(new Event("closed"));
}

/**
 * Create a form that submits an action, with optional `fields` and, if the API records one, a reason.
 *
 * `label` names the action and its object, such as "Cancel work item". `send` receives the reason and the field values.
 * If it returns a URL fragment, the dashboard navigates there. The reason is optional, as in the command line;
 * `defaultReason` replaces an empty one.
 */
export function actionForm(label, send, { danger = false, fields = [], needsReason = true, isReasonOptional = true, defaultReason = "" } = {}) {
  async function submit(event) {
    event.preventDefault();
    const form = event.target;
    let nextAddress;
    try {
      nextAddress = await send(form.elements.reason?.value || defaultReason, Object.fromEntries(new FormData(form)));
      feedback = { text: `${label}: done.` };
      form.reset();
    } catch (error) {
      feedback = { text: `${label} failed: ${error.message}`, isError: true };
    }
    invalidateCaches();
    dispatchEvent(new Event("poll"));
    if (typeof nextAddress === "string") location.hash = nextAddress;
    else await openDialog();
  }
  return h("form", { key: label, class: "action-form", onsubmit: submit },
    fields,
    needsReason && h("input", { name: "reason", placeholder: isReasonOptional ? "Reason (optional)" : "Reason", "aria-label": `${label}: reason`, maxlength: 200, required: !isReasonOptional, autocomplete: "off" }),
    h("button", { class: danger ? "danger" : "primary" }, label));
}

async function tokenDialog() {
  function submit(event) {
    event.preventDefault();
    token.set(event.target.elements.secret.value.trim());
    event.target.reset();
    invalidateCaches();
    store.events = [];
    store.notable = [];
    closeDialog();
    dispatchEvent(new Event("poll"));
  }
  return {
    title: "API token",
    body: [
      h("p", null, "The dashboard sends the token to this node with every request, and discards it when you close the tab. Actions that the token does not permit are hidden."),
      h("form", { class: "action-form", onsubmit: submit },
        h("input", { name: "secret", type: "password", "aria-label": "Token", autocomplete: "off", autofocus: true, placeholder: "Token" }),
        h("button", { class: "primary" }, "Use token")),
      token.get() && h("button", { onclick: () => { token.set(""); invalidateCaches(); closeDialog(); dispatchEvent(new Event("poll")); } }, "Remove token"),
    ],
  };
}

async function pauseDialog() {
  const { paused, pause_reason: pauseReason } = await read("status");
  const setPaused = (shouldPause) => (reason) => post("admin/pause", { paused: shouldPause, reason });
  return {
    title: paused ? "The cluster is paused" : "Pause the cluster",
    body: [
      h("p", null, paused ? `No new jobs are scheduled. Reason: ${pauseReason || "none given"}.` : "While the cluster is paused, no jobs are scheduled and no work items can be claimed. Running jobs continue."),
      paused ? actionForm("Resume the cluster", setPaused(false)) : actionForm("Pause the cluster", setPaused(true)),
    ],
  };
}

const DIALOGS = {
  branch: branchActionDialog, "start-branch": startBranchDialog, dismiss: dismissDialog, drain: drainDialog, work: workDialog, stop: stopDialog, promote: promoteDialog, keep: keepDialog, test: testDialog,
  "new-test": newTestDialog, "cancel-test": cancelTestDialog, cup: startTournamentDialog, tournament: tournamentDialog, history: historyDialog, pause: pauseDialog, "pause-config": configPauseDialog, transfer: transferDialog, token: tokenDialog,
};

/** Show the dialog that the URL selects, or close the dialog if the URL selects none. */
export async function openDialog() {
  clearTimeout(refreshTimer);
  const address = location.hash;
  const [, kind, name] = /^#([\w-]+)(?:\/(.+))?$/s.exec(address) ?? [];
  if (!Object.hasOwn(DIALOGS, kind ?? "")) {
    dialog.close();
    return;
  }
  let content;
  try {
    const buildContent = () => DIALOGS[kind](decodeName(name ?? ""), actionForm);
    content = await buildContent();
    if (await loadRequestedNames()) content = await buildContent();
  } catch (error) {
    content = { title: decodeName(name ?? kind), body: [h("p", { class: "bad" }, error.message)] };
  }
  if (address !== location.hash) return;
  render(dialog,
    h("header", { key: "head" }, h("h2", { id: "detail-title" }, content.title), h("button", { onclick: closeDialog }, "Close")),
    h("div", { key: address, class: "body" }, feedback && h("p", { key: "feedback", role: "status", class: feedback.isError ? "feedback bad" : "feedback" }, feedback.text), content.body));
  if (!dialog.open) dialog.showModal();
  if (content.live) refreshTimer = setTimeout(() => (document.hidden ? (refreshTimer = setTimeout(openDialog, REFRESH_MS)) : openDialog()), REFRESH_MS);
}

dialog.addEventListener("cancel", closeDialog);
// A stray click must not discard the input of a long form.
dialog.addEventListener("click", (event) => event.target === dialog && !dialog.querySelector(".test-form") && closeDialog());
addEventListener("hashchange", () => { feedback = null; openDialog(); });
