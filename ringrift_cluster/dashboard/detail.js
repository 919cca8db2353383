// One thing in full, in a dialog that the address names: #work/sp-1, #job/sp-1.1, #promote/..., #history/games_per_hour.

import { h, show } from "./dom.js";
import { branch } from "./branch_orders.js";
import { abTestPage as abtest } from "./experiments.js";
import { tournamentPage as tournament } from "./tournament.js";
import { cup, keep, promote, test } from "./orders.js";
import { drain, job, work } from "./things.js";
import { history } from "./history.js";
import { nameIn, post, read, token } from "./api.js";
import { forget, seen } from "./reads.js";

const REFRESH_MS = 3_000;
const dialog = document.getElementById("detail");
let said = "";
let timer = 0;

/** Close the dialog, and its address at once: the browser's event "close" may come after the next click. */
function close() {
  clearTimeout(timer);
  said = "";
  dialog.close();
  dispatchEvent(new Event("closed"));
}

/**
 * A form that asks for a reason, and for `fields`, and sends an order. `send` gets the reason and the values of the fields;
 * it may answer with the address of what it has begun.
 */
export function order(label, send, { danger = false, fields = [] } = {}) {
  async function submit(event) {
    event.preventDefault();
    const form = event.target;
    let begun;
    try {
      begun = await send(form.elements.reason.value, Object.fromEntries(new FormData(form)));
      said = `${label}: done.`;
      form.reset();
    } catch (error) {
      said = `${label}: ${error.message}`;
    }
    forget();
    dispatchEvent(new Event("look"));
    if (typeof begun === "string") location.hash = begun;
    else await open();
  }
  return h("form", { key: label, class: "order", onsubmit: submit },
    fields,
    h("input", { name: "reason", placeholder: "Reason", "aria-label": `Reason to ${label.toLowerCase()}`, maxlength: 200, required: true, autocomplete: "off" }),
    h("button", { class: danger ? "danger" : null }, label));
}

async function tokenForm() {
  function submit(event) {
    event.preventDefault();
    token.set(event.target.elements.secret.value.trim());
    event.target.reset();
    forget();
    seen.events = [];
    seen.notable = [];
    close();
    dispatchEvent(new Event("look"));
  }
  return {
    title: "Token",
    body: [
      h("p", null, "This page sends it to this node with each request, and forgets it when the tab is closed. What the token may not do is not offered."),
      h("form", { class: "order", onsubmit: submit },
        h("input", { name: "secret", type: "password", "aria-label": "Token", autocomplete: "off", autofocus: true, placeholder: "Token" }),
        h("button", null, "Use it")),
      token.get() && h("button", { onclick: () => { token.set(""); forget(); close(); dispatchEvent(new Event("look")); } }, "Forget it"),
    ],
  };
}

async function pause() {
  const { paused, pause_reason: why } = await read("status");
  const set = (wanted) => (reason) => post("admin/pause", { paused: wanted, reason });
  return {
    title: paused ? "The cluster is paused" : "Pause the cluster",
    body: [
      h("p", null, paused ? `Nothing is placed: ${why || "no reason was given"}.` : "While it is paused nothing is placed or claimed. Jobs that run go on."),
      paused ? order("Resume", set(false)) : order("Pause", set(true)),
    ],
  };
}

const PAGES = { branch, drain, work, job, promote, keep, test, cup, abtest, tournament, history, pause, token: tokenForm };

/** Show what the address names; closes the dialog when it names nothing. */
export async function open() {
  clearTimeout(timer);
  const address = location.hash;
  const [, kind, name] = /^#(\w+)(?:\/(.+))?$/s.exec(address) ?? [];
  if (!Object.hasOwn(PAGES, kind ?? "")) {
    dialog.close();
    return;
  }
  let page;
  try {
    page = await PAGES[kind](nameIn(name ?? ""), order);
  } catch (error) {
    page = { title: nameIn(name ?? kind), body: [h("p", { class: "bad" }, error.message)] };
  }
  if (address !== location.hash) return;
  const log = dialog.querySelector("pre");
  const follows = !log || log.scrollTop + log.clientHeight >= log.scrollHeight - 8;
  show(dialog,
    h("header", { key: "head" }, h("h2", { id: "detail-title" }, page.title), h("button", { onclick: close, "aria-label": "Close" }, "×")),
    h("div", { key: address, class: "body" }, said && h("p", { key: "said", role: "status", class: "said" }, said), page.body));
  if (!dialog.open) dialog.showModal();
  const after = dialog.querySelector("pre");
  if (after && follows) after.scrollTop = after.scrollHeight;
  if (page.live) timer = setTimeout(() => (document.hidden ? (timer = setTimeout(open, REFRESH_MS)) : open()), REFRESH_MS);
}

dialog.addEventListener("cancel", close);
dialog.addEventListener("click", (event) => event.target === dialog && close());
addEventListener("hashchange", () => { said = ""; open(); });
