// Creates DOM elements, and updates the document in place without losing the focus or the scroll position. Values that
// are not elements become text nodes, so user input is never interpreted as HTML.

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

function populate(element, properties, children) {
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (name === "key" || name === "unmanaged" || name === "controlled") element[name] = value;
    else if (name.startsWith("on")) element[name] = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/**
 * Create an HTML element.
 *
 * Properties that start with "on" are event handlers. `key` identifies the element among its siblings across updates.
 * An `unmanaged` element is not changed by updates, so it keeps the changes that its event handlers made. Updates
 * set the value of a `controlled` field, except while the user types in it.
 */
export const h = (tag, properties, ...children) => populate(document.createElement(tag), properties, children);

export const svg = (tag, properties, ...children) => populate(document.createElementNS(SVG_NAMESPACE, tag), properties, children);

/** Split a text into DOM children, rendering the parts in backticks as <code> elements. */
export const withInlineCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", null, part) : part));

/** Create a table from column titles and rows of cells. `numericColumns` lists the indexes of right-aligned columns. */
export const table = (titles, rows, numericColumns = []) => {
  const alignment = (index) => (numericColumns.includes(index) ? "number" : null);
  return h("table", null,
    h("thead", null, h("tr", null, titles.map((title, index) => h("th", { scope: "col", class: alignment(index) }, title)))),
    h("tbody", null, rows.map((cells) => h("tr", null, cells.map((cell, index) => h("td", { class: alignment(index) }, cell))))));
};

/** Update the children of `parent` to match `children`. Matching elements are reused, so they keep the focus. */
export function render(parent, ...children) {
  const fragment = document.createDocumentFragment();
  fragment.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  // An element with `data-follow` stays scrolled to its end, unless the user has scrolled up.
  const followers = () => [...parent.querySelectorAll("[data-follow]")];
  const scrolledUp = followers().filter((element) => element.scrollTop + element.clientHeight < element.scrollHeight - 8);
  patchChildren(parent, [...fragment.childNodes]);
  for (const element of followers()) if (!scrolledUp.includes(element)) element.scrollTop = element.scrollHeight;
}

function patchChildren(parent, children) {
  const nodesByKey = new Map([...parent.childNodes].filter((node) => node.key).map((node) => [node.key, node]));
  let next = parent.firstChild;
  for (const replacement of children) {
    const existing = replacement.key ? nodesByKey.get(replacement.key) : next?.key ? null : next;
    if (existing && existing.nodeName === replacement.nodeName) {
      if (existing === next) next = next.nextSibling;
      else parent.insertBefore(existing, next);
      patch(existing, replacement);
    } else {
      parent.insertBefore(replacement, next);
    }
  }
  while (next) {
    const obsolete = next;
    next = next.nextSibling;
    obsolete.remove();
  }
}

const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "onkeydown", "onpointermove", "onpointerleave"];

function patch(existing, replacement) {
  if (replacement.unmanaged) return;
  if (existing.nodeType === Node.TEXT_NODE) {
    if (existing.data !== replacement.data) existing.data = replacement.data;
    return;
  }
  for (const { name } of [...existing.attributes]) if (!replacement.hasAttribute(name)) existing.removeAttribute(name);
  for (const { name, value } of replacement.attributes) if (existing.getAttribute(name) !== value) existing.setAttribute(name, value);
  for (const name of HANDLERS) existing[name] = replacement[name];
  const controlledValue = replacement.value;
  patchChildren(existing, [...replacement.childNodes]);
  const isBeingEdited = existing === document.activeElement && existing.localName === "input";
  if (replacement.controlled && !isBeingEdited && existing.value !== controlledValue) existing.value = controlledValue;
}
