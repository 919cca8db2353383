// The banner above the last known state, shown when the cluster has no leader or this node cannot be queried.

import { h, withInlineCode } from "./dom.js";
import { store } from "./polling.js";
import { formatList, formatTime, pluralize } from "./text.js";
import { errorMessage } from "./widgets.js";

const stepList = (...steps) => h("ol", { class: "steps" }, steps.filter(Boolean).map((step) => h("li", null, typeof step === "string" ? withInlineCode(step) : step)));

/** Return links to the current view on some other nodes, voters first, based on the last known node list. */
function otherNodeLinks() {
  const otherNodes = Object.entries(store.nodes?.summary.addresses ?? {}).filter(([name, address]) => name !== store.status.node_id && /^https?:/.test(address));
  return otherNodes.map(([name, address]) => [h("a", { class: "button", href: `${address}/${location.hash}` }, name), " "]);
}

function requestErrorBanner({ status, code, message }) {
  const since = store.lastResponseMs ? ` (last status received: ${formatTime(store.lastResponseMs)})` : "";
  const name = store.status?.node_id ?? "This node";
  const links = otherNodeLinks();
  if (status) return [h("h1", null, `${name} is ${code === "not_ready" ? "not ready" : "returning errors"}${since}`), h("p", null, errorMessage({ message }))];
  return [
    h("h1", null, `${name} is not responding${since}`),
    stepList(
      links.length > 0 && ["Open the dashboard on another node: ", links],
      `Check that \`${location.host}\` is up and reachable from this browser, then restart its node. The cluster keeps running without this node.`,
    ),
  ];
}

const lastLeaderContactMs = () => Date.now() - Math.min(store.status.contact_age_ms, 1000 * store.status.uptime_seconds);

/** The limit of `STALE_VIEW_MS` on the node. */
const MAX_CONTACT_AGE_MS = 15_000;

function laggingNodeBanner({ ready, contact_age_ms: contactAgeMs, leader_id: leader }) {
  if (ready && contactAgeMs <= MAX_CONTACT_AGE_MS) return null;
  return [h("h1", null, `This node is behind the leader, ${leader}`), stepList(["If this lasts, open the dashboard on another node: ", otherNodeLinks()])];
}

function noLeaderBanner() {
  if (!store.quorum) return [h("h1", null, "This node knows of no leader"), stepList("Run `ringrift-node cluster voters list` to check each voter.")];
  const { voters, leader_id: leader, tolerated_failures: margin } = store.quorum;
  if (leader) return [h("h1", null, `This node is not in contact with the leader, ${leader}`), stepList(["If this lasts, open the dashboard on another node: ", otherNodeLinks()])];
  const unreachable = voters.filter((voter) => !voter.healthy).map((voter) => voter.node_id);
  const missingForQuorum = -margin;
  const since = formatTime(Math.min(store.lastLeaderMs || Infinity, lastLeaderContactMs()));
  if (missingForQuorum <= 0) {
    return [
      h("h1", null, `No leader has been elected since ${since}`),
      stepList("A majority of the voters is reachable, so the election should finish within seconds.", "If no leader is elected, run `ringrift-node cluster voters list` to check the progress of each voter."),
    ];
  }
  return [
    h("h1", null, `No leader since ${since}: ${formatList(unreachable)} ${unreachable.length === 1 ? "is" : "are"} unreachable`),
    h("p", null, "Most running jobs continue. No new jobs start, and the cluster accepts no writes."),
    stepList(
      `Restart ${formatList(unreachable)} with the existing data ${unreachable.length === 1 ? "directory" : "directories"}. The cluster recovers automatically once ${pluralize(missingForQuorum, "more voter is", "more voters are")} reachable.`,
      "If the voters are already running, check that they can reach each other with `ringrift-node cluster voters list`, which queries each voter.",
      "If the voters' disks are permanently lost, run `ringrift-node cluster raft recover` to recover the cluster from the Raft log of a surviving voter.",
    ),
  ];
}

/**
 * Return the banner's heading, recovery steps and links, or null if this node responds and follows a leader.
 */
export function outageBanner(isViewLive) {
  const { status, error } = store;
  if (store.isSignedOut) return null;
  const banner = error ? requestErrorBanner(error) : status && (status.leader_id ? laggingNodeBanner(status) : noLeaderBanner());
  return banner && [banner, status && !isViewLive && h("p", { class: "dim" }, `Showing the last known state, as of ${formatTime(error ? store.lastResponseMs : Math.min(store.lastLeaderMs || Infinity, lastLeaderContactMs()))}. `,
    !error && h("a", { href: "#cluster" }, "Show the current state of the voters"))];
}
