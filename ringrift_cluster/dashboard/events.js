// The panel that lists recent events, newest first.

import { h } from "./dom.js";
import { toneIcon } from "./badges.js";
import { computeAgeMs, store } from "./polling.js";
import { formatDuration } from "./text.js";

// Maps the prefix of an event type to the view or dialog that shows the event's subject.
const SUBJECT_VIEWS = [
  [/^(Peer|Gpu)/, "node"], [/^(Work|Checkpoint)/, "work"], [/^Job/, "job"], [/^(Model|Promotion|Candidate|TrainingCollapsed)/, "model"],
  [/^Gauntlet/, "gating"],
];
const FAILURE_EVENTS = /Failed|Lost|Died|Rejected|Doubted|Expired|Removed|RolledBack|Collapsed/;
const SUCCESS_EVENTS = /Promoted|Elected/;

const GENERATED_AB_TEST_ID = /^test-[0-9a-f]{32}$/;

function findSubjectView({ kind, key }) {
  if (kind.startsWith("Plan") && GENERATED_AB_TEST_ID.test(key)) return "abtest";
  return SUBJECT_VIEWS.find(([pattern]) => pattern.test(kind))?.[1];
}

/** Return the server's sentence, in which the subject is a link if it has a view or dialog. */
function describeEvent(event) {
  const { sentence = `${event.kind} ${event.key}`, subject = event.key } = event.detail;
  const view = findSubjectView(event);
  // A short name, such as that of a node, can also occur within an earlier word.
  const start = ` ${sentence} `.indexOf(` ${subject} `);
  if (!view || start < 0) return sentence;
  const link = h("a", { href: `#${view}/${encodeURIComponent(event.key)}`, title: event.key }, subject);
  return [sentence.slice(0, start), link, sentence.slice(start + subject.length)];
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
        h("span", null, describeEvent(event)),
        h("time", null, `${formatDuration(computeAgeMs(event.at_ms))} ago`)))),
  ];
}
