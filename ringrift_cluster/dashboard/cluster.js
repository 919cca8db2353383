// The Cluster view: the Raft voters, the margin of the quorum, leader changes, releases and the feature level.

import { h, table, withInlineCode } from "./dom.js";
import { post } from "./api.js";
import { withParams } from "./address.js";
import { badge } from "./badges.js";
import { hasScope, readCached, store, toLocalTime } from "./polling.js";
import { formatList, formatTime, join, number, pluralize } from "./text.js";
import { definitionList, link, scrollable } from "./widgets.js";

function heading({ leader_id: leader, tolerated_failures: margin }) {
  if (margin < 0) return `No quorum: ${pluralize(-margin, "more voter is", "more voters are")} needed`;
  if (!leader) return "A majority of the voters responds, but no leader is elected";
  return margin ? `The quorum tolerates ${pluralize(margin, "voter failure")}` : "One voter failure would stop the cluster";
}

function votersTable({ voters, leader_id: leader }) {
  const canTransfer = hasScope("admin") && Boolean(leader) && voters.length > 1;
  const transferLink = (voter) => voter.healthy && voter.node_id !== leader && h("a", { class: "button", href: `#transfer/${encodeURIComponent(voter.node_id)}` }, "Make leader …");
  return scrollable("Voters", table(["Voter", "Role", "Health", "Term", "Stored index", "Applied index", "Lag", "Release", ...(canTransfer ? ["Action"] : [])], voters.map((voter) => [
    link("node", voter.node_id), voter.role === "leader" ? badge("leader") : voter.role || "unknown",
    voter.healthy ? badge("healthy") : [badge("unhealthy", "unhealthy", "bad"), h("span", { class: "dim" }, voter.problem)],
    number(voter.term), number(voter.match), number(voter.applied), number(voter.lag), voter.release, ...(canTransfer ? [transferLink(voter)] : []),
  ]), [3, 4, 5, 6]));
}

const leaderChanges = ({ leader_changes: changes, events_since_ms: sinceMs }) => h("section", { id: "leader-changes", class: "card" },
  h("h2", null, "Leader changes", h("small", null, `the latest in the events retained since ${formatTime(toLocalTime(sinceMs))}`)),
  changes.length
    ? table(["Elected", "Leader", "Term"], changes.map((change) => [formatTime(toLocalTime(change.at_ms)), link("node", change.leader_id), number(change.term)]), [2])
    : h("p", { class: "empty" }, "No leader was elected in this period."));

function describeFeatureLevel({ level, supported, not_ready: outdated }) {
  if (level >= supported) return `${level}, the highest that this node's release supports`;
  const nextStep = outdated.length ? `upgrade ${formatList(outdated.map((node) => node.node_id))} to raise it` : "all nodes support the next level; see `ringrift-node cluster feature-level --help`";
  return withInlineCode(`${level} of ${supported}; ${nextStep}`);
}

const releases = (quorum, featureLevel) => h("section", { id: "releases", class: "card" },
  h("h2", null, "Releases"),
  definitionList([
    ["Feature level", describeFeatureLevel(featureLevel)],
    ...Object.entries(quorum.releases).sort().map(([release, count]) => [release || "Unknown release", h("a", { href: withParams("#nodes", { text: release, sort: "release" }) }, pluralize(count, "node"))]),
    ["Cluster ID", store.status.cluster_id],
    ["Network", store.status.exposure],
  ]));

export const cluster = {
  title: "Cluster",
  // The voters are queried directly, so this view stays current while the cluster has no leader.
  isLiveWithoutLeader: true,
  sources: () => [],
  async load() {
    const [quorum, featureLevel] = await Promise.all([readCached("raft/quorum", 4), readCached("admin/feature-level", 60)]);
    return { quorum, featureLevel };
  },
  draw(_, { quorum, featureLevel }) {
    const { node_id: localNode, role, applied } = store.status;
    const healthyCount = quorum.majority + quorum.tolerated_failures;
    return [
      h("h1", { class: quorum.tolerated_failures < 0 ? "bad" : null }, heading(quorum)),
      h("p", { class: "dim" }, join([
        `${pluralize(healthyCount, "healthy voter")}, ${number(quorum.majority)} needed`, quorum.leader_id ? `leader ${quorum.leader_id}` : "no leader",
        `term ${number(quorum.term)}`, `commit index ${number(quorum.commit)}`,
      ])),
      h("section", { id: "voters", class: "card" }, h("h2", null, "Voters"), votersTable(quorum),
        h("p", { class: "more" }, "The stored index is the last Raft log entry that the leader knows to be on the voter's disk. Lag is the number of committed entries that the voter has not applied.",
          role === "follower" && ` This dashboard is served by ${localNode}, a non-voting node at applied index ${number(applied)}.`)),
      h("div", { class: "two" }, leaderChanges(quorum), releases(quorum, featureLevel)),
    ];
  },
};

export async function transferDialog(target, actionForm) {
  const transfer = async () => {
    await post("admin/election/start", { target });
    return "#cluster";
  };
  return {
    title: `Transfer leadership to ${target}`,
    body: [
      h("p", null, `The leader pauses writes until ${target} has caught up, and then ${target} starts an election. Running jobs are not affected.`),
      actionForm("Transfer leadership", transfer, { needsReason: false }),
    ],
  };
}
