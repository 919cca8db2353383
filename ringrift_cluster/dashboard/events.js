// The panel that lists recent events, newest first.

import { h } from "./dom.js";
import { toneIcon } from "./badges.js";
import { jobLink, workLink } from "./job_names.js";
import { store } from "./polling.js";
import { camelCaseToWords, capitalize, formatDuration, join, shortenDigests } from "./text.js";

// Maps the prefix of an event type to the view or dialog that shows the event's subject.
const SUBJECT_VIEWS = [[/^(Peer|Gpu)/, "node"], [/^Work/, "work"], [/^(Job|Checkpoint)/, "job"], [/^(Model|Promotion|Candidate)/, "model"]];
const FAILURE_EVENTS = /Failed|Lost|Died|Rejected|Doubted|Expired|Removed|RolledBack/;
const SUCCESS_EVENTS = /Promoted|Elected/;

const DIGEST = /^[0-9a-f]{64}$/;
const PIPELINE_TEST_ID = /^(gauntlet|watch)-.+-(g\d+)-[0-9a-f]{8}-/;
const GENERATED_AB_TEST_ID = /^test-([0-9a-f]{8})[0-9a-f]{24}$/;

/** Return a link to the subject of an event, or the subject's name if it has no view or dialog. */
function subject({ kind, key, detail }) {
  const viewName = SUBJECT_VIEWS.find(([pattern]) => pattern.test(kind))?.[1];
  const linkTo = (view, name) => h("a", { href: `#${view}/${encodeURIComponent(key)}`, title: key }, name);
  if (viewName === "job" || viewName === "work") return (viewName === "job" ? jobLink : workLink)(key);
  if (viewName === "model" && DIGEST.test(key)) return linkTo("model", detail.generation ? `g${detail.generation}` : shortenDigests(key));
  if (viewName === "node") return linkTo("node", key);
  const [, testNumber] = (kind.startsWith("Plan") && GENERATED_AB_TEST_ID.exec(key)) || [];
  if (testNumber) return linkTo("abtest", `A/B test ${testNumber}`);
  const [, prefix, model] = (kind.startsWith("Gauntlet") && PIPELINE_TEST_ID.exec(key)) || [];
  return model ? linkTo("gating", `${prefix === "watch" ? "Regression test" : "Gating"} ${model}`) : shortenDigests(key);
}

/** Describe the details of an event, starting with its config. The page of its subject has the digests. */
function describeDetails({ config, ...details }) {
  const entries = Object.entries(details).filter(([, value]) => value && !DIGEST.test(value));
  return join([config, ...entries.map(([name, value]) => `${name.replaceAll("_", " ")}: ${shortenDigests(value.split("\n")[0])}`)]);
}

let includeRoutine = false;

export function eventsPanel() {
  const { status } = store;
  const events = includeRoutine ? store.events : store.notable;
  if (!status) return null;
  return [
    h("h2", { id: "events-title" }, "Events", h("button", { class: "quiet", "aria-pressed": String(includeRoutine), onclick: () => { includeRoutine = !includeRoutine; dispatchEvent(new Event("draw")); } }, "Show all events")),
    events.length === 0 && h("p", { class: "empty" }, "No notable recent events."),
    h("ol", { class: "events scroll", tabindex: 0, "aria-label": "Events, newest first" }, events.map((event) =>
      h("li", { key: `e${event.seq}`, "data-kind": event.kind },
        toneIcon(FAILURE_EVENTS.test(event.kind) ? "bad" : SUCCESS_EVENTS.test(event.kind) ? "good" : "neutral"),
        h("span", null, capitalize(camelCaseToWords(event.kind).replace("gauntlet", "test").replace("peer", "node")), ": ", subject(event)),
        h("time", null, `${formatDuration(status.clock_ms - event.at_ms)} ago`),
        h("span", { class: "dim" }, describeDetails(event.detail))))),
  ];
}
