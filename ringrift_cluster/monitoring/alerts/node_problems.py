"""The alerts for problems that nodes report about themselves, and for nodes that accept no jobs."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import MAX_EXPLAINED, AlertKind, format_other_nodes
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import Alarm
from statemachine.reasons import get_not_ready_code
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import NodeProblemCode, NotReadyCode
from statemachine.work.availability import REACHABLE

TRANSFER_PROBLEMS = (NodeProblemCode.UPLOADS_FAILING, NodeProblemCode.STORAGE_FAILING)

#: The condition of each code that a node can report.
_CONDITIONS = {
    NodeProblemCode.CERTIFICATE_EXPIRING: "The TLS certificate of a node expires within 21 days, or has expired.",
    NodeProblemCode.TLS_FILES_INVALID: "A node cannot load its changed TLS files, or its certificate is revoked.",
    NodeProblemCode.INSECURE_SETTINGS: (
        "A node has a readable secret file, accepts unencrypted connections or uses a user's token."
    ),
    NodeProblemCode.RAFT_DISK: "The disk of a voter's Raft log is nearly full, or a snapshot cannot be written.",
    NodeProblemCode.CHANGES_DROPPED: "A voter has dropped changes to the cluster state because of a bug.",
    NodeProblemCode.UPLOADS_FAILING: "A node's uploads to another node or a bucket have failed for at least a minute.",
    NodeProblemCode.STORAGE_FAILING: "A node has failed to store, fetch or copy files for 5 minutes.",
}
NODE_PROBLEM_KINDS = {code: AlertKind(code.value, _CONDITIONS[code]) for code in NodeProblemCode}


def find_node_problem_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for each code that reachable nodes report, with the text of the first of those nodes."""
    texts_by_code: dict[NodeProblemCode, dict[str, list[str]]] = {}
    for name in sorted(state.index.with_problems):
        peer = state.peers[name]
        for problem in peer.problems or ():
            if _is_problem_current(peer, problem.code):
                texts_by_code.setdefault(problem.code, {}).setdefault(name, []).append(problem.text)
    for code, texts_by_node in sorted(texts_by_code.items()):
        first_node, *other_nodes = texts_by_node
        # The webhook receives only the headline, so the headline includes the advice.
        headline = f"node {first_node}: {'; '.join(texts_by_node[first_node])}{format_other_nodes(other_nodes)}"
        yield NODE_PROBLEM_KINDS[code].build_alert(len(texts_by_node), headline, faulty_node=first_node)


def _is_problem_current(peer: Peer, code: NodeProblemCode) -> bool:
    """A transfer problem often ends when another node recovers, and a silent node cannot withdraw its report."""
    if code in TRANSFER_PROBLEMS:
        return is_node_reliable(peer)
    return peer.status in REACHABLE


NOT_READY = AlertKind("not_ready", "Reachable nodes do not accept jobs, for example because of low disk space.")


def find_unready_node_alerts(state: State) -> Iterator[Alarm]:
    """Report reachable nodes that do not accept jobs, for example because of low disk space or a preemption notice."""
    peers = [state.peers[name] for name in sorted(state.index.not_ready)]
    unready = [peer for peer in peers if peer.status in REACHABLE and not _is_node_intentionally_unready(peer)]
    if unready:
        first, *others = (f"{peer.peer}: {peer.facts.not_ready}" for peer in unready[:MAX_EXPLAINED])
        if len(unready) > MAX_EXPLAINED:
            others.append(f"and {len(unready) - MAX_EXPLAINED} more")
        subject = "node is" if len(unready) == 1 else "nodes are"
        text = f"{len(unready)} {subject} not accepting jobs: {first}"
        details = "".join(f"; {other}" for other in others)
        yield NOT_READY.build_alert(len(unready), text, details, faulty_node=unready[0].peer)


def _is_node_intentionally_unready(peer: Peer) -> bool:
    code = get_not_ready_code(peer)
    return bool(peer.ephemeral) if code is NotReadyCode.PREEMPTED else code is not NotReadyCode.OTHER
