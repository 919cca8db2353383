// Shows a job's log streams. They are fetched in the background, because the job's node may be slow or unreachable.

import { h } from "./dom.js";
import { withParams } from "./address.js";
import { readText, recordPath } from "./api.js";
import { downloadButton } from "./download.js";
import { pluralize } from "./text.js";
import { filterBar, inputFilter, selectFilter } from "./widgets.js";

const LINE_LIMITS = ["400", "2000", "10000"];
const STREAM_CHOICES = [["", "stdout and stderr"], "stdout", "stderr", ["shim", "supervisor (shim)"]];
// A search can read the whole log, so it is repeated less often. The same delay applies after an error.
const SLOW_REFRESH_MS = 10_000;
/** The beginning of a line with which the node marks omitted output or omitted matches. */
const OMISSION_MARK = "[ringrift: ";

/** The logs on display, by API path: {text, error, nextMs, isFinal}. */
let logs = new Map();

const selectedStreams = (params) => (params.stream ? [params.stream] : ["stdout", "stderr"]);
const logPath = (job, query) => withParams(`${recordPath("jobs", job)}/log`, query);
const excerptPath = (job, stream, params) => logPath(job, { stream, tail: params.lines ?? LINE_LIMITS[0], search: params.search, plain: true });

async function refresh(path, log, isActive, isSearch) {
  log.nextMs = Infinity;
  try {
    Object.assign(log, { text: await readText(path), error: null, isFinal: !isActive });
  } catch (error) {
    log.error = error;
  }
  // Repeating a search that has timed out would only add to the node's load.
  log.nextMs = isSearch && log.error?.code === "timeout" ? Infinity : log.error || isSearch ? Date.now() + SLOW_REFRESH_MS : 0;
  dispatchEvent(new Event("draw"));
}

/** Fetch the selected logs. The log of a finished job is fetched once more after the job has ended, and then kept. */
export function refreshLogs(job, isActive, params) {
  const paths = selectedStreams(params).map((stream) => excerptPath(job, stream, params));
  logs = new Map(paths.map((path) => [path, logs.get(path) ?? { nextMs: 0 }]));
  for (const [path, log] of logs) if (!log.isFinal && log.nextMs <= Date.now()) refresh(path, log, isActive, Boolean(params.search));
}

/** Split a text into DOM children, with each occurrence of `search` marked. */
function highlight(text, search) {
  if (!search) return text;
  const pattern = new RegExp(`(${search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i");
  return text.split(pattern).map((part, index) => (index % 2 ? h("mark", null, part) : part));
}

function streamPanel(job, stream, params) {
  const path = excerptPath(job, stream, params);
  const { text, error, isFinal } = logs.get(path) ?? {};
  const searchAgain = () => logs.delete(path) && dispatchEvent(new Event("poll"));
  const lines = text ? text.replace(/\n$/, "").split("\n") : [];
  const lineCount = lines.filter((line) => !line.startsWith(OMISSION_MARK)).length;
  const isCut = lines.length >= Number(params.lines ?? LINE_LIMITS[0]) || lines[0]?.startsWith(OMISSION_MARK);
  const noun = params.search ? "matching line" : "line";
  const extent = isCut ? `the last ${pluralize(lineCount, noun)}` : pluralize(lineCount, noun);
  const emptyText = params.search ? `No line of ${stream} contains this text.` : `The job has written nothing to ${stream}${isFinal ? "" : " yet"}.`;
  return h("section", { key: stream, id: `log-${stream}`, class: "log" },
    h("header", null, h("h3", null, stream, text && h("small", null, ` ${extent}${isFinal || error ? "" : ", updating"}`)),
      (text || params.search) && downloadButton(logPath(job, { stream, whole: true }), `${job}.${stream}.log`, `Download ${stream}`)),
    error && (params.search && error.code === "timeout"
      ? h("p", { class: "bad" }, "The search took too long. Download the log, or ", h("button", { onclick: searchAgain }, "Search again"))
      : h("p", { class: "bad" }, `${text === undefined ? "The log is unavailable" : "The log could not be updated"}: ${error.message}`)),
    text ? h("pre", { tabindex: 0, role: "region", "aria-label": `${stream} of ${job}`, "data-follow": true }, highlight(text, params.search))
      : !error && h("p", { class: "empty" }, text === undefined ? "Loading…" : emptyText));
}

export const logSection = (job, params) => h("section", { key: "logs", id: "logs", class: "card" },
  h("h2", null, "Logs"),
  filterBar(
    inputFilter("Search the whole log", "search", params),
    selectFilter("Stream", "stream", params, STREAM_CHOICES),
    selectFilter("Lines", "lines", params, LINE_LIMITS)),
  selectedStreams(params).map((stream) => streamPanel(job, stream, params)));
