// Reads the cluster every few seconds while somebody looks, and brings the view that the address names up to date.

import { nameIn } from "./api.js";
import { h, show } from "./dom.js";
import { TICK_MS, look, seen } from "./reads.js";
import { branches } from "./branches.js";
import { config } from "./config.js";
import { games } from "./games.js";
import { machines } from "./machines.js";
import { model } from "./model.js";
import { needs } from "./needs.js";
import { node } from "./node.js";
import { play } from "./play.js";
import { queue } from "./queue.js";
import { standstill } from "./standstill.js";
import { strength } from "./strength.js";
import { open } from "./detail.js";
import { count, number } from "./text.js";

/**
 * Views by the word of their address. Those with a title are in the navigation, in this order; the others show one thing,
 * which the address names, and stand `below` one of these. `wants` names what the view reads, `asksAbout` the machines of
 * which it tells why they idle, `load` asks for what is of this view alone, and `draw` makes it of all that.
 */
const VIEWS = { strength, branches, games, machines, queue, config, model, node, play };
const THEMES = [undefined, "light", "dark"];
const THEME = "ringrift-theme";
const place = (id) => document.getElementById(id);
let view = { word: "strength", name: "", address: "#strength" };
let loaded = {};

function setTheme(theme) {
  if (theme) document.documentElement.dataset.theme = theme;
  else delete document.documentElement.dataset.theme;
  localStorage.setItem(THEME, theme ?? "");
}

const nextTheme = () => {
  setTheme(THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % THEMES.length]);
  draw();
};

/** Take the view of the address; a detail, which is a dialog, leaves the one below it. */
function find() {
  const [, word, name = ""] = /^#?([^/]*)(?:\/(.*))?$/s.exec(location.hash || "#strength");
  if (!Object.hasOwn(VIEWS, word) || view.address === location.hash) return false;
  view = { word, name: nameIn(name), address: location.hash || "#strength" };
  return true;
}

async function load() {
  const { word, name, address } = view;
  try {
    loaded = { address, found: await VIEWS[word].load?.(name) };
  } catch (error) {
    if (loaded.address !== address || error.status) loaded = { address, error };
  }
}

function content() {
  const { word, name, address } = view;
  if (!seen.status || (VIEWS[word].load && loaded.address !== address)) return h("h1", null, "Asking this node…");
  return loaded.error && VIEWS[word].load ? [h("h1", null, name), h("p", { class: "bad" }, loaded.error.message)] : VIEWS[word].draw(name, loaded.found);
}

/** On a phone it stands far below the charts. */
const showNeeds = () => setTimeout(() => place("needs")?.scrollIntoView({ block: "center" }), 50);

function controls(found) {
  return [
    found.length > 0 && h("a", { key: "needs", class: "needed", href: "#strength", onclick: showNeeds }, `${count(found.length, "thing needs", "things need")} you`),
    seen.rights?.name && h("a", { key: "token", href: "#token", title: "The token that this page sends" }, `${seen.rights.name} (${seen.rights.scope})`),
    h("button", { key: "theme", onclick: nextTheme, title: "Light, dark, or as the system has it" }, `Theme: ${document.documentElement.dataset.theme ?? "auto"}`),
  ];
}

function foot({ cluster_id: cluster, node_id: node, role, version, term, applied, leader_id: leader }) {
  return [`cluster ${cluster} · node ${node} (${role}) · release ${version} · ${leader ? `${leader} leads` : "nobody leads"} · term ${term} · entry ${number(applied)} · `, h("a", { href: "openapi.json" }, "HTTP API")];
}

function draw() {
  const found = needs();
  const stands = standstill();
  show(place("views"), Object.entries(VIEWS).filter(([, { title }]) => title).map(([word, { title }]) =>
    h("a", { href: `#${word}`, "aria-current": [view.word, VIEWS[view.word].below].includes(word) ? "page" : null }, title)));
  show(place("controls"), controls(found));
  show(place("standstill"), stands);
  show(place("main"), h("div", { key: view.address, id: view.word, class: "view" }, content()));
  show(place("foot"), seen.status && foot(seen.status));
  document.body.classList.toggle("old", Boolean(stands));
  document.title = `${stands ? "✕ " : found.length ? `(${found.length}) ` : ""}${seen.status ? `${seen.status.node_id} · ` : ""}ringrift-cluster`;
}

let timer = 0;
let busy = false;

async function turn() {
  clearTimeout(timer);
  if (document.hidden || busy) return;
  busy = true;
  const { wants, asksAbout } = VIEWS[view.word];
  await look(wants(), asksAbout);
  if (!seen.trouble) await load();
  busy = false;
  if (seen.trouble?.status === 401 && location.hash !== "#token" && !place("detail").open) location.hash = "#token";
  draw();
  // Without a good token there is no use in asking again before there is another one.
  if (seen.trouble?.status === 401) return;
  // Fifty pages that were opened together do not ask together for ever.
  timer = setTimeout(turn, TICK_MS * (0.9 + 0.2 * Math.random()));
}

setTheme(localStorage.getItem(THEME) || undefined);
find();
draw();
document.addEventListener("visibilitychange", turn);
addEventListener("look", turn);
addEventListener("draw", draw);
addEventListener("resize", draw);
addEventListener("hashchange", () => {
  if (!find()) return;
  draw();
  scrollTo(0, 0);
  place("main").focus({ preventScroll: true });
  turn();
});
addEventListener("closed", () => history.replaceState(null, "", view.address));
turn().then(open);
