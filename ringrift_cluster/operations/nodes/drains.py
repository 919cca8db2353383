"""Drains, readmits and removes nodes, and drains single GPUs."""

from __future__ import annotations

from ringrift_cluster.operations.planning import Planner, Sender
from ringrift_cluster.protocol.peers import Drain, DrainedGpu, Readmission, Removal, Undrain, UndrainedGpu
from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts import last_copies
from statemachine.commands.peers import DrainGpu, DrainPeer, RemovePeer
from statemachine.commands.selfplay_nodes import ReadmitToSelfplay
from statemachine.errors import Code
from statemachine.schema.peers import PeerStatus
from statemachine.state import State


@Planner
def drain_gpu(request: DrainedGpu) -> DrainGpu:
    for_ms = round(request.for_seconds * 1000)
    return DrainGpu(peer=request.node_id, gpu=request.gpu, drain=True, reason=request.reason, for_ms=for_ms)


@Planner
def undrain_gpu(request: UndrainedGpu) -> DrainGpu:
    return DrainGpu(peer=request.node_id, gpu=request.gpu, drain=False)


@Planner
def drain_node(request: Drain, sender: Sender) -> DrainPeer:
    deadline_ms = round(request.deadline_seconds * 1000)
    return DrainPeer(peer=request.node_id or sender.node_id, drain=True, reason=request.reason, deadline_ms=deadline_ms)


@Planner
def undrain_node(request: Undrain, sender: Sender) -> DrainPeer:
    return DrainPeer(peer=request.node_id or sender.node_id, drain=False, reason=request.reason)


@Planner
def readmit_node(request: Readmission) -> ReadmitToSelfplay:
    return ReadmitToSelfplay(request.node_id, request.trust)


@Planner
def remove_node(request: Removal, state: State) -> RemovePeer:
    if not request.force:
        _refuse_removal_of_last_copies(state, request.node_id)
    return RemovePeer(peer=request.node_id, reason=request.reason)


def _refuse_removal_of_last_copies(state: State, node: str) -> None:
    """Raise Problem if removing a node would lose files that could still be copied."""
    peer = state.peers.get(node)
    if peer is None or peer.status is PeerStatus.DEAD:
        return
    artifacts = last_copies.last_copies_on_node(state, node)
    if not artifacts:
        return
    files = last_copies.describe_last_copies(
        last_copies.summarize_last_copies(state, node, artifacts), last_copies.MAX_LISTED
    )
    raise Problem(
        Code.ILLEGAL_TRANSITION,
        f"{node} has the last copy of {files}; to copy them to other nodes, run "
        f"`ringrift-node nodes drain {node} --monitor` while the node is running; to discard them, stop the node and "
        f"run `ringrift-node nodes retire {node} --force`",
    )
