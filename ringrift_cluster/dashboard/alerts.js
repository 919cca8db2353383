// Collects the conditions that need an operator's attention, each with a title and advice.

import { h, withInlineCode } from "./dom.js";
import { store, toLocalTime } from "./polling.js";
import { capitalize, formatList, formatTime } from "./text.js";

const MISSING_NODE_STATE = /^(no node|left)/;

/** Capitalize a message, unless its first word looks like an identifier, such as a node name. */
const capitalizeMessage = (text) => (/^[a-z]+ [a-z]/.test(text) ? capitalize(text) : text);

function addNodeAlerts(addAlert) {
  const expected = (store.peers?.peers ?? []).filter((peer) => !peer.left && !peer.ephemeral);
  const unreachable = expected.filter((peer) => peer.status !== "alive");
  if (unreachable.length) {
    const since = formatTime(toLocalTime(Math.min(...unreachable.map((peer) => peer.heard_at_ms))));
    const names = formatList(unreachable.map((peer) => peer.peer));
    addAlert(`${names} ${unreachable.length === 1 ? "has" : "have"} been unreachable since ${since}`,
      "Jobs on an unreachable node are rescheduled on other nodes. Check that the machine is up, then restart its node. To restart it over SSH, run `ringrift-node fleet update --restart`.");
  }
  const missing = (store.fleet?.machines ?? []).filter((machine) => MISSING_NODE_STATE.test(machine.state)).map((machine) => machine.name);
  if (missing.length) addAlert(`${formatList(missing)} should be running a node but ${missing.length === 1 ? "is" : "are"} not`, `To start a node, run \`ringrift-node fleet install ${missing[0]}\`.`);
}

/** Return all alerts as {title, advice, critical}, most severe first. */
export function collectAlerts() {
  const { status } = store;
  const alerts = [];
  if (!status) return alerts;
  const addAlert = (title, advice = "", critical = false) => title && alerts.push({ title, advice, critical });
  addAlert(status.halted, "See the node log for details. Restarting the node is not enough to fix this error.", true);
  if (status.is_leader) {
    const unreachable = status.voters.filter((voter) => !status.voters_heard.includes(voter));
    if (unreachable.length) addAlert(`The leader cannot reach ${unreachable.length === 1 ? "voter" : "voters"} ${formatList(unreachable)}`, "Restart each unreachable voter before another voter fails.");
  }
  addAlert(status.read_only);
  if (status.paused) addAlert(`The cluster is paused: ${status.pause_reason || "no reason given"}`, [h("a", { href: "#pause" }, "Resume …")]);
  if (status.stalled && !status.paused) addAlert("Work items are pending, but no jobs are running", status.stalled.sentence);
  addNodeAlerts(addAlert);
  // A follower records no metrics history, so alerts derived from the history arrive with the voter's response.
  const alarms = [...status.alarms, ...(store.history?.warnings ?? [])];
  for (const [message, { headline }] of new Map(alarms.map((alarm) => [alarm.sentence, alarm]))) {
    const title = headline && message.startsWith(headline) ? headline : message;
    addAlert(capitalizeMessage(title), message.slice(title.length).replace(/^[;:,.\s]+/, ""));
  }
  for (const message of [status.exposure, ...status.complaints, ...Object.values(status.refused)]) addAlert(capitalizeMessage(message));
  return alerts;
}

export const alertList = (alerts) => h("ul", { class: "needs" }, alerts.map(({ title, advice, critical }) => h("li", { class: critical ? "bad" : null },
  h("strong", null, withInlineCode(title)), advice && h("p", null, "→ ", typeof advice === "string" ? withInlineCode(advice) : advice))));
