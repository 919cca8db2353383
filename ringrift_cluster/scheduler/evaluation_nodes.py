"""Decides which nodes an evaluation must not run on, so that one node cannot decide a test.

A node on which games fail at once is always idle, so ranking it last is not enough in a busy cluster. The item waits
for another node instead. An exclusion is absolute. The other rules give way if no other node could run the item, or
has played for its test.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from msgspec.structs import replace

from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.work import AddWork
from statemachine.evaluation import reviews
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import LIVE_WORK, Work
from statemachine.settings.game_configs import Stage
from statemachine.state import State
from statemachine.types import HoldKind
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.excluded_nodes import find_excluded_nodes
from statemachine.work.project_versions import programs_missing_on_nodes

EVALUATION = "evaluation"
#: After this many consecutive failures on a node, a test avoids that node for `FAILURE_BACKOFF_MS`.
MAX_CONSECUTIVE_FAILURES, FAILURE_BACKOFF_MS = 3, 600_000
#: If a verdict depends on more nodes than this, avoiding them all would slow the test for no gain.
MAX_AVOIDED_SUSPECTS = 2


def find_suitable_nodes(
    state: State,
    spec: AddWork | Stage,
    config: str,
    work_type: str = EVALUATION,
    *,
    includes_suspect_nodes: bool = False,
    includes_excluded_nodes: bool = False,
) -> set[str]:
    """Return the nodes that could run an item now if they were idle, apart from those excluded from its config.

    A suspect or disconnected node may return, so it is worth waiting for before a player is blamed for a failure.
    A disconnected voter counts until it is suspect, so that its restart does not leave a verdict to a single node.
    """
    needs = state.resource_needs(spec)
    version = spec.version if isinstance(spec, AddWork) else ""
    missing_programs = programs_missing_on_nodes(state, spec.template, config, version)
    suitable_nodes = set()
    for name, peer in state.peers.items():
        if peer.disconnected:
            peer = replace(peer, disconnected=False)
        if includes_suspect_nodes and peer.status is PeerStatus.SUSPECT:
            peer = replace(peer, status=PeerStatus.ALIVE)
        if find_placement_obstacle(peer, work_type, needs, (), state.limits, missing_programs) is None:
            suitable_nodes.add(name)
    return suitable_nodes if includes_excluded_nodes else suitable_nodes.difference(find_excluded_nodes(state, config))


def find_barred_nodes(
    state: State, item: Work, get_suitable_nodes: Callable[[bool], Collection[str]], unusable: Mapping[str, str]
) -> dict[str, str]:
    """Return the nodes that must not get a work item now, each with the reason.

    The argument of `get_suitable_nodes` is `includes_suspect_nodes`. The nodes in `unusable` are always barred.
    """
    if item.spec.work_type != EVALUATION:
        return dict(unusable)
    test = reviews.find_two_player_test(state, item.spec.gauntlet)
    review = reviews.get_review(test)
    barred = {entry.node: f"it is excluded from the test: {entry.reason}" for entry in review.excluded}
    barred.update(unusable)

    def bar_if_another_node_remains(avoided: dict[str, str], *, includes_suspect_nodes: bool) -> None:
        if avoided and any(
            node not in barred and node not in avoided for node in get_suitable_nodes(includes_suspect_nodes)
        ):
            barred.update(avoided | barred)

    retry_reason = "the item has failed there, so it is retried on another node"
    bar_if_another_node_remains(dict.fromkeys(item.failed_on, retry_reason), includes_suspect_nodes=True)

    failing = {
        entry.node: f"the test's last {entry.count} jobs there have failed: {entry.error}"
        for entry in review.failing
        if entry.count >= MAX_CONSECUTIVE_FAILURES and state.now_ms < entry.at_ms + FAILURE_BACKOFF_MS
    }
    bar_if_another_node_remains(failing, includes_suspect_nodes=True)
    if failing and test is not None and (nodes_with_games := find_nodes_with_games(state, test)):
        # The players are known to work, so the test waits even if the nodes that played are away.
        barred.update({node: reason for node, reason in failing.items() if node not in nodes_with_games} | barred)

    hold = review.hold
    if hold is not None and (hold.kind is not HoldKind.SUSPECT_NODE or len(hold.nodes) <= MAX_AVOIDED_SUSPECTS):
        held = dict.fromkeys(hold.nodes, f"the test needs games from other nodes, because {hold.reason}")
        bar_if_another_node_remains(held, includes_suspect_nodes=hold.kind is HoldKind.FAILING_PLAYER)
    return barred


def has_job_on_other_node(state: State, test: reviews.TwoPlayerTest, nodes: Collection[str]) -> bool:
    """Return whether a job of a test is starting or running on a reliable node that is not among `nodes`."""
    items = (state.work[name] for name in state.index.gauntlet_work.get(reviews.get_test_name(test), ()))
    other_nodes = {state.jobs[item.job].peer for item in items if item.status in LIVE_WORK}.difference(nodes)
    return any(name not in state.peers or is_node_reliable(state.peers[name]) for name in other_nodes)


def find_nodes_with_games(state: State, test: reviews.TwoPlayerTest) -> set[str]:
    """Return the nodes whose games count toward a test."""
    return {node for node, results in reviews.get_results_by_node(state, test).items() if node and results.tally}
