"""The alerts for problems that nodes report about themselves, and for nodes that accept no jobs."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.conditions import join_clauses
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


def find_node_problems(state: State) -> Iterator[AlertCondition]:
    """Report the problems of reachable nodes. A stored problem has its cause and its remedy in one text."""
    for peer in map(state.peers.__getitem__, sorted(state.index.with_problems)):
        for code in sorted({problem.code for problem in peer.problems or ()}):
            if _is_problem_current(peer, code):
                texts = [problem.text for problem in peer.problems or () if problem.code is code]
                cause = f"node {peer.peer}: {join_clauses(*texts)}"
                yield AlertCondition(NODE_PROBLEM_KINDS[code].name, cause, node=peer.peer)


def _is_problem_current(peer: Peer, code: NodeProblemCode) -> bool:
    """A transfer problem often ends when another node recovers, and a silent node cannot withdraw its report."""
    if code in TRANSFER_PROBLEMS:
        return is_node_reliable(peer)
    return peer.status in REACHABLE


NOT_READY = AlertKind("not_ready", "Reachable nodes do not accept jobs, for example because of low disk space.")


def find_unready_nodes(state: State) -> Iterator[AlertCondition]:
    """Report reachable nodes that do not accept jobs, for example because of low disk space or a preemption notice."""
    for peer in map(state.peers.__getitem__, sorted(state.index.not_ready)):
        if peer.status in REACHABLE and not _is_node_intentionally_unready(peer):
            yield AlertCondition(
                NOT_READY.name, f"{peer.peer} is not accepting jobs: {peer.facts.not_ready}", node=peer.peer
            )


def _is_node_intentionally_unready(peer: Peer) -> bool:
    code = get_not_ready_code(peer)
    return bool(peer.ephemeral) if code is NotReadyCode.PREEMPTED else code is not NotReadyCode.OTHER
