// Readable names for work items and jobs. The server derives them, because an ID says nothing about its item.

import { read } from "./api.js";
import { h, withInlineCode } from "./dom.js";
import { shortenDigests } from "./text.js";

/** The number of IDs per request, whose URL has a limited length. */
const IDS_PER_REQUEST = 50;
const MAX_CACHED_NAMES = 5000;
/** The server's {name, config, is_job} by ID, or null for a word that is no ID. */
const names = new Map();
const requestedIds = new Set();

function lookUp(id) {
  if (!names.has(id)) requestedIds.add(id);
  return names.get(id);
}

/** Fetch the names that were missing since the last call, and return whether any has arrived. */
export async function loadRequestedNames() {
  const ids = [...requestedIds];
  requestedIds.clear();
  if (names.size > MAX_CACHED_NAMES) names.clear();
  let hasNewNames = false;
  for (let start = 0; start < ids.length; start += IDS_PER_REQUEST) {
    const batch = ids.slice(start, start + IDS_PER_REQUEST);
    // The IDs stay on display, and the next drawing asks for their names again.
    const response = await read(`work_names?ids=${encodeURIComponent(batch.join(","))}`).catch(() => null);
    if (!response) break;
    for (const id of batch) names.set(id, Object.hasOwn(response.names, id) ? response.names[id] : null);
    hasNewNames ||= batch.some((id) => names.get(id));
  }
  return hasNewNames;
}

/** Return {name, config} for the ID of a work item or job, such as "Training g4". An unknown ID is shown as it is. */
export function describeWork(id) {
  const { name, config } = lookUp(id) ?? { name: id, config: "" };
  return { name: shortenDigests(name), config };
}

/** Join a name and its config, for places that do not show the config separately. */
export const fullName = ({ name, config }) => (config ? `${name} (${config})` : name);

const namedLink = (viewName, id, withConfig) =>
  h("a", { href: `#${viewName}/${encodeURIComponent(id)}`, title: id }, withConfig ? fullName(describeWork(id)) : describeWork(id).name);

export const jobLink = (jobId, { withConfig = false } = {}) => namedLink("job", jobId, withConfig);
export const workLink = (workId, { withConfig = false } = {}) => namedLink("work", workId, withConfig);

/** A word with at least two hyphens, which may be an ID. */
const POSSIBLE_ID = /(?<![\w./-])(\w[\w.]*-[\w.]*-[\w.-]*\w)/;

function linkIfGenerated(word) {
  const description = lookUp(word);
  return description?.config ? namedLink(description.is_job ? "job" : "work", word, true) : word;
}

/** Render a message of the server. Generated IDs become links with readable names, except inside a command. */
export const withJobLinks = (message) => withInlineCode(shortenDigests(message)).map((part) =>
  (typeof part === "string" ? part.split(POSSIBLE_ID).map((text, index) => (index % 2 ? linkIfGenerated(text) : text)) : part));
