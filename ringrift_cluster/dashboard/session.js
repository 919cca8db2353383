// The sign-in. When the token changes or becomes invalid, the page is reloaded, so that no cache keeps earlier data.

import { h } from "./dom.js";
import { token } from "./api.js";
import { errorMessage } from "./widgets.js";

function switchToken(secret) {
  token.set(secret);
  if (location.hash === "#token") dispatchEvent(new Event("closed"));
  location.reload();
}

/** Chat programs and word processors add quotation marks and invisible characters to a copied token. */
const cleanToken = (text) => text.replace(/\p{Format}/gu, "").trim().replace(/^\p{Quotation_Mark}\s*(.*?)\s*\p{Quotation_Mark}$/u, "$1");

/** A browser refuses to send a request whose header has other characters. */
function validateToken({ target: input }) {
  const [character] = /[^ -~]/u.exec(cleanToken(input.value)) ?? [];
  input.setCustomValidity(character ? `The token contains "${character}", but a token has only ASCII characters. Copy the token again.` : "");
}

function submitToken(event) {
  event.preventDefault();
  switchToken(cleanToken(event.target.elements.secret.value));
}

const tokenForm = () => [
  h("p", null, "The dashboard sends the token to this node with every request, and discards it when you close the tab. Actions that the token does not permit are hidden."),
  h("form", { key: "token", class: "action-form", onsubmit: submitToken },
    h("input", { name: "secret", type: "password", "aria-label": "Token", placeholder: "Token", autocomplete: "off", autofocus: true, required: true, oninput: validateToken }),
    h("button", { class: "primary" }, "Use token"),
    token.get() && h("button", { type: "button", name: "remove", onclick: () => switchToken("") }, "Remove token")),
];

/** Render the form that replaces the view. The address stays unchanged, so the view appears after the sign-in. */
export const signInPage = (error) => h("section", { key: "sign-in", id: "sign-in", class: "card" },
  h("h1", null, "This node requires an API token"),
  token.get() && h("p", { class: "bad", role: "alert" }, errorMessage(error)),
  tokenForm());

export const tokenDialog = () => ({ title: "API token", body: tokenForm() });
