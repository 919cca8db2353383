// Parses and builds URL fragments of the form #VIEW/NAME?PARAMETERS. The parameters hold a view's filters and options,
// so that every state of a view can be bookmarked and shared.

import { decodeName } from "./api.js";

/** Split a URL fragment into {viewName, name, params, path}. `path` is the fragment without the parameters. */
export function parseAddress(address) {
  const [, path, viewName, name = "", query = ""] = /^(#?([^/?]*)(?:\/([^?]*))?)(?:\?(.*))?$/s.exec(address);
  return { address, path, viewName, name: decodeName(name), params: Object.fromEntries(new URLSearchParams(query)) };
}

/** Append parameters to a URL fragment or an API path, omitting those without a value. */
export function withParams(path, params) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value)).toString();
  return query ? `${path}?${query}` : path;
}

/** Change parameters of the current view without adding a history entry or moving the focus. */
export function setParams(changes) {
  const { path, params } = parseAddress(location.hash);
  history.replaceState(null, "", withParams(path, { ...params, ...changes }));
  dispatchEvent(new Event("hashchange"));
}
