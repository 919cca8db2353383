// Displays the server's alerts, each with a title and advice.

import { h } from "./dom.js";
import { parseAddress, withParams } from "./address.js";
import { toneIcon } from "./badges.js";
import { withJobLinks } from "./job_names.js";
import { hasScope, store } from "./polling.js";
import { capitalize, capitalizeMessage } from "./text.js";

// Further alerts are shown on request, so that they do not push the configs off the screen.
const MAX_SHOWN_GROUPS = 4;

/** For some kinds of alerts, the view that lists the affected objects. */
const ALERT_VIEWS = {
  dead_letters: ["#items?status=failed", "Show the failed work items"], failing_selfplay: ["#jobs?status=failed&work_type=selfplay", "Show the failed jobs"],
  failed_tests: ["#tests", "Show the tests"], starved: ["#items?status=pending", "Show the pending work items"], idle_gpus: ["#nodes?sort=utilization", "Show the nodes"],
  gpu_faults: ["#nodes", "Show the nodes"], node_unreachable: ["#nodes?state=unreachable", "Show the nodes"],
  node_fails_sweep: ["#jobs?status=failed", "Show the failed jobs"], lost_time: ["#nodes", "Show the nodes"], voter_silent: ["#cluster", "Show the voters"], cluster_paused: ["#pause", "Resume …"],
};
/** The kinds that have one alert for each work type, such as a sweep. */
const TYPED_KINDS = ["dead_letters", "node_fails_sweep"];

function findAlertView(kind, config, workType) {
  if (!ALERT_VIEWS[kind] || (kind === "cluster_paused" && !hasScope("admin"))) return undefined;
  const [address, title] = ALERT_VIEWS[kind];
  const { path, params } = parseAddress(address);
  return [withParams(path, { ...params, config, ...(TYPED_KINDS.includes(kind) && { work_type: workType }) }), title];
}

// Without a leader, the outage banner shows these conditions.
const BANNER_KINDS = ["no_leader", "voter_silent"];

/** Return all alerts as {title, advice, critical, view, work, subject}, most severe first. `work` is the item that failed last. */
export function collectAlerts() {
  const { status } = store;
  if (!status) return [];
  // A follower records no metrics history, so alerts derived from the history arrive with the voter's response.
  const alarms = [...status.alarms, ...(store.trends?.warnings ?? [])].filter(({ kind }) => status.leader_id || !BANNER_KINDS.includes(kind));
  const alerts = [...new Map(alarms.map((alarm) => [alarm.sentence, alarm]))].map(([message, { headline, kind, work, config, work_type: workType, critical, faulty_node: node }]) => {
    const subject = node ? `Node ${node}` : config ? `Config ${config}` : message;
    const title = headline && message.startsWith(headline) ? headline : message;
    return { title: capitalizeMessage(title), advice: message.slice(title.length).replace(/^[;:,.\s]+/, ""), critical, view: findAlertView(kind, config, workType), work, subject };
  });
  return alerts.sort((first, second) => second.critical - first.critical);
}

/** Split advice before each clause that recommends a command. A program's own error stays as it is. */
const splitAdvice = (advice, quotesProgram) => advice.split(/; (?=[^;`]*`ringrift-node )/).map((text, index) => (index ? capitalize(text) : quotesProgram ? text : capitalizeMessage(text)));

const alertItem = ({ title, advice, critical, view, work }) => h("li", { class: critical ? "alert bad" : "alert" },
  toneIcon(critical ? "bad" : "warning"),
  h("div", null, h("strong", null, withJobLinks(title)), advice && splitAdvice(advice, Boolean(work)).map((text) => h("p", { class: "advice" }, withJobLinks(text)))),
  h("div", { class: "actions" }, view && h("a", { class: "button", href: view[0] }, view[1]),
    work && hasScope("submit") && h("a", { class: "button", href: `#dismiss/${encodeURIComponent(work)}` }, "Dismiss …")));

let showsAllAlerts = false;
const toggleAllAlerts = () => { showsAllAlerts = !showsAllAlerts; dispatchEvent(new Event("draw")); };

/** Group the alerts that concern the same node or config, in the order of each group's most severe alert. */
function groupAlerts(alerts) {
  const groups = new Map(alerts.map(({ subject }) => [subject, []]));
  for (const alert of alerts) groups.get(alert.subject).push(alert);
  return [...groups.values()];
}

const alertGroup = (alerts) => (alerts.length === 1 ? alertItem(alerts[0])
  : h("li", { class: "alert-group" }, h("p", null, `${alerts[0].subject}: ${alerts.length} alerts`), h("ul", null, alerts.map(alertItem))));

export function alertList(alerts) {
  const groups = groupAlerts(alerts);
  return [
    h("ul", null, (showsAllAlerts ? groups : groups.slice(0, MAX_SHOWN_GROUPS)).map(alertGroup)),
    groups.length > MAX_SHOWN_GROUPS && h("button", { "aria-expanded": String(showsAllAlerts), onclick: toggleAllAlerts }, showsAllAlerts ? "Show fewer alerts" : `Show all ${alerts.length} alerts`),
  ];
}
