"""Finds the nodes that could run an item, and those that play for a two-player test."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.work import AddWork
from statemachine.evaluation import reviews
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import LIVE_WORK
from statemachine.settings.game_configs import Stage
from statemachine.state import State
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.excluded_nodes import find_excluded_nodes
from statemachine.work.project_versions import programs_missing_on_nodes

EVALUATION = "evaluation"
#: After this many consecutive failures on a node, a test avoids that node for a while.
MAX_CONSECUTIVE_FAILURES = 3


def find_suitable_nodes(
    state: State,
    spec: AddWork | Stage,
    config: str,
    work_type: str = EVALUATION,
    *,
    includes_suspect_nodes: bool = False,
) -> set[str]:
    """Return the nodes that could run an item now if they were idle, apart from those excluded from its config.

    A suspect or disconnected node may return, so it is worth waiting for before a player is blamed for a failure.
    A disconnected voter counts until it is suspect, so that its restart does not leave a verdict to a single node.
    """
    peers = (peer for peer in state.peers.values() if includes_suspect_nodes or peer.status is PeerStatus.ALIVE)
    nodes = select_suitable_nodes(state, map(copy_node_as_reachable, peers), spec, config, work_type)
    return nodes.difference(find_excluded_nodes(state, config))


def select_suitable_nodes(
    state: State, peers: Iterable[Peer], spec: AddWork | Stage, config: str, work_type: str = EVALUATION
) -> set[str]:
    """Return those of `peers` that could run an item if they were idle, even if they are excluded from its config."""
    needs, version = state.resource_needs(spec), spec.version if isinstance(spec, AddWork) else ""
    missing_programs = programs_missing_on_nodes(state, spec.template, config, version)
    return {
        peer.peer
        for peer in peers
        if find_placement_obstacle(peer, work_type, needs, (), state.limits, missing_programs) is None
    }


def copy_node_as_reachable(peer: Peer) -> Peer:
    """Return a suspect or disconnected node as it would be after its return, and any other node unchanged."""
    if peer.status is PeerStatus.DEAD or is_node_reliable(peer):
        return peer
    return replace(peer, status=PeerStatus.ALIVE, disconnected=False)


def has_job_on_other_node(state: State, test: reviews.TwoPlayerTest, nodes: Collection[str]) -> bool:
    """Return whether a job of a test is starting or running on a reliable node that is not among `nodes`."""
    items = (state.work[name] for name in state.index.gauntlet_work.get(reviews.get_test_name(test), ()))
    other_nodes = {state.jobs[item.job].peer for item in items if item.status in LIVE_WORK}.difference(nodes)
    return any(name not in state.peers or is_node_reliable(state.peers[name]) for name in other_nodes)


def find_nodes_with_games(state: State, test: reviews.TwoPlayerTest) -> set[str]:
    """Return the nodes whose games count toward a test."""
    return {node for node, results in reviews.get_results_by_node(state, test).items() if node and results.tally}
