// Shows the modal dialog that the URL fragment selects, such as #work/sp-1, #drain/gpu-1 or #history/games_per_hour.

import { runAction } from "./actions.js";
import { loadRequestedNames } from "./job_names.js";
import { h, render } from "./dom.js";
import { branchActionDialog, startBranchDialog } from "./branch_actions.js";
import { transferDialog } from "./cluster.js";
import { newTestDialog, startTournamentDialog, testDialog } from "./test_form.js";
import { cancelTestDialog } from "./test_page.js";
import { tournamentDialog } from "./tournament.js";
import { keepDialog, promoteDialog } from "./model_actions.js";
import { configPauseDialog, dismissDialog, drainDialog, stopDialog, workDialog } from "./work_dialogs.js";
import { retrySweepDialog } from "./sweeps.js";
import { historyDialog } from "./history.js";
import { tokenDialog } from "./session.js";
import { decodeName, isRejection, post, read } from "./api.js";
import { hasScope, store } from "./polling.js";
import { errorMessage } from "./widgets.js";

/** How long a button that has replaced another one ignores input, because the user may have aimed at the old button. */
const REPLACED_BUTTON_DELAY_MS = 600;
const dialog = document.getElementById("detail");

/**
 * Create the state of the dialog at a URL fragment.
 *
 * `content` is the last result of the dialog's function, and `error` the reason why the last call failed. `feedback` is
 * the outcome of the last action, as {text, isError}. Of overlapping loads, only number `loadCount` is displayed.
 */
const newState = (address) => ({ address, content: null, error: null, feedback: null, loadCount: 0, isActionRunning: false, replacedButtonTimer: 0 });
let state = newState(location.hash);

/**
 * Close the dialog and restore the view's URL immediately. The browser's "close" event may fire after the next click.
 */
function closeDialog() {
  state = newState("");
  dialog.close();
  dispatchEvent(new Event("closed"));
}

/** An action is also blocked while the dialog is out of date, because the action's effect may have changed. */
const isActionBlocked = () => Boolean(!state.content || state.isActionRunning || state.replacedButtonTimer || state.error || store.error);
const findActionButton = () => dialog.querySelector("button[name=action]");

function drawStatus() {
  if (!dialog.open) return;
  const { content, feedback } = state;
  const error = content && (store.error ?? state.error);
  render(dialog.querySelector(".notices"),
    feedback && h("p", { key: "feedback", class: feedback.isError ? "feedback bad" : "feedback" }, feedback.text),
    error && h("p", { key: "outdated", class: "outdated" }, "This dialog may be out of date. ", errorMessage(error), " Retrying…"));
  // A `disabled` button would lose the focus.
  findActionButton()?.setAttribute("aria-disabled", isActionBlocked());
}

/**
 * Create a form that submits an action, with optional `fields` and, if the API records one, a reason.
 *
 * `label` names the action and its object, such as "Cancel work item". `send` receives the reason and the field values.
 * If it returns a URL fragment, the dashboard navigates there. The reason is optional, as in the command line;
 * `defaultReason` replaces an empty one. If the token lacks `scope`, a note replaces the form.
 */
export function actionForm(label, send, { scope = "admin", danger = false, fields = [], needsReason = true, defaultReason = "" } = {}) {
  async function submit(event) {
    event.preventDefault();
    if (isActionBlocked()) return;
    const form = event.target;
    const actionState = Object.assign(state, { isActionRunning: true, feedback: null });
    drawStatus();
    let nextAddress;
    try {
      nextAddress = await runAction(() => send(form.elements.reason?.value || defaultReason, Object.fromEntries(new FormData(form))));
      actionState.feedback = { text: [`${label}: done.`, (nextAddress?.warnings ?? []).map((warning) => ` Warning: ${warning}.`)] };
      form.reset();
    } catch (error) {
      actionState.feedback = { text: [`${label}: ${error.status === 0 ? "the outcome is unknown" : "failed"}. `, errorMessage(error)], isError: true };
    }
    if (actionState !== state) return;
    if (typeof nextAddress === "string") {
      location.hash = nextAddress;
      return;
    }
    await loadDialog();
    actionState.isActionRunning = false;
    drawStatus();
  }
  if (!hasScope(scope)) return h("p", { class: "dim missing-scope" }, `"${label}" requires a token with the scope `, h("code", null, scope), ".");
  return h("form", { key: label, class: "action-form", onsubmit: submit },
    fields,
    needsReason && h("input", { name: "reason", placeholder: "Reason (optional)", "aria-label": `${label}: reason`, maxlength: 200, autocomplete: "off" }),
    h("button", { name: "action", class: danger ? "danger" : "primary" }, label));
}

async function pauseDialog() {
  const { paused, pause_reason: pauseReason } = await read("status");
  const setPaused = (shouldPause) => (reason) => post("admin/pause", { paused: shouldPause, reason });
  return {
    live: true,
    title: paused ? "The cluster is paused" : "Pause the cluster",
    body: [
      h("p", null, paused ? `No new jobs are scheduled. Reason: ${pauseReason || "none given"}.` : "While the cluster is paused, no jobs are scheduled and no work items can be claimed. Running jobs continue."),
      paused ? actionForm("Resume the cluster", setPaused(false)) : actionForm("Pause the cluster", setPaused(true)),
    ],
  };
}

/**
 * The dialogs, keyed by the first segment of the URL fragment. Each function returns {title, body, live}. A `live`
 * dialog is reloaded with every poll.
 */
const DIALOGS = {
  branch: branchActionDialog, "start-branch": startBranchDialog, dismiss: dismissDialog, drain: drainDialog, work: workDialog, "retry-sweep": retrySweepDialog, stop: stopDialog, promote: promoteDialog, keep: keepDialog, test: testDialog,
  "new-test": newTestDialog, "cancel-test": cancelTestDialog, cup: startTournamentDialog, tournament: tournamentDialog, history: historyDialog, pause: pauseDialog, "pause-config": configPauseDialog, transfer: transferDialog, token: tokenDialog,
};

function drawContent({ title, body }) {
  const previousButton = findActionButton();
  render(dialog,
    h("header", { key: "head" }, h("h2", { id: "detail-title" }, title), h("button", { onclick: closeDialog }, "Close")),
    h("div", { key: "notices", class: "notices", role: "status", unmanaged: true }),
    h("div", { key: state.address, class: "body" }, body));
  if (dialog.open && previousButton !== findActionButton()) delayReplacedButton(state);
  if (!dialog.open) dialog.showModal();
}

function delayReplacedButton(delayedState) {
  clearTimeout(delayedState.replacedButtonTimer);
  delayedState.replacedButtonTimer = setTimeout(() => {
    delayedState.replacedButtonTimer = 0;
    drawStatus();
  }, REPLACED_BUTTON_DELAY_MS);
}

/** Show the dialog that the URL selects, or close the dialog if the URL selects none. */
async function loadDialog() {
  const [, kind, name] = /^#([\w-]+)(?:\/(.+))?$/s.exec(state.address) ?? [];
  if (!Object.hasOwn(DIALOGS, kind ?? "")) {
    dialog.close();
    return;
  }
  const loadingState = state;
  const loadNumber = ++state.loadCount;
  let content = null;
  let error = null;
  try {
    const buildContent = () => DIALOGS[kind](decodeName(name ?? ""), actionForm);
    content = await buildContent();
    if (await loadRequestedNames()) content = await buildContent();
  } catch (loadError) {
    error = loadError;
  }
  if (loadingState !== state || loadNumber !== state.loadCount) return;
  // Keep the content, and the user's input, after a transient failure.
  Object.assign(state, { error, content: error ? !isRejection(error) && state.content : content });
  if (!state.content) drawContent({ title: decodeName(name ?? kind), body: h("p", { class: "bad" }, errorMessage(error)) });
  else if (!error) drawContent(content);
  drawStatus();
}

/** Bring the dialog up to date after a poll. A running action reloads the dialog itself. */
export async function refreshDialog() {
  const isDue = !state.content || state.content.live || state.error;
  if (isDue && !store.error && !state.isActionRunning) await loadDialog();
  else drawStatus();
}

dialog.addEventListener("cancel", closeDialog);
// A stray click must not discard the input of a long form.
dialog.addEventListener("click", (event) => event.target === dialog && !dialog.querySelector(".test-form") && closeDialog());
addEventListener("hashchange", () => {
  state = newState(location.hash);
  // Until the first poll has loaded the token's permissions, the dialog waits for `refreshDialog`.
  if (store.rights) loadDialog();
});
