"""Finds the evaluations that must confirm the games of one node on another node, before a verdict is accepted.

Such an evaluation is placed before all other work, and preempts self-play. It never stops a user's command.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from ringrift_cluster.scheduler.evaluation_nodes import (
    find_nodes_with_games,
    find_suitable_nodes,
    has_job_on_other_node,
    select_suitable_nodes,
)
from statemachine import generated_ids, queries
from statemachine.conditions import Condition, Wait
from statemachine.evaluation import reviews
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.reviews import TwoPlayerTest
from statemachine.models.baseline_checks import list_validation_items_and_next_name
from statemachine.reasons import get_not_ready_code
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.settings.game_configs import Stage
from statemachine.state import State
from statemachine.types import NotReadyCode
from statemachine.work.eligibility import find_item_obstacle
from statemachine.work.excluded_nodes import find_excluded_nodes

#: A stopped node is expected back for this multiple of `timing.dead_after_ms`, which is enough for a reboot.
RETURN_TIME_FACTOR = 3
#: Preemption frees a slot within this time, so a longer wait shows that no other node is available.
MAX_ORDINARY_WAIT_MS = 90_000
#: A test that has a job on another node is stalled only after this multiple of the wait, since that job may hang.
PLAYING_JOB_FACTOR = 10


def find_nodes_for_second_opinion(state: State, stage: Stage, config: str) -> set[str]:
    """Return the nodes for whose games a verdict waits, even if they are busy or briefly away, as for a restart."""
    cutoff_ms = state.now_ms - RETURN_TIME_FACTOR * state.timing.dead_after_ms
    peers = (
        _copy_node_as_returned(peer, cutoff_ms)
        for peer in state.peers.values()
        if peer.status is not PeerStatus.DEAD or (not peer.ephemeral and peer.heard_at_ms > cutoff_ms)
    )
    return select_suitable_nodes(state, peers, stage, config).difference(find_excluded_nodes(state, config))


def _copy_node_as_returned(peer: Peer, cutoff_ms: int) -> Peer:
    """A node refuses jobs while it shuts down, and after its return until its replica has caught up."""
    is_restarting = not peer.ephemeral and get_not_ready_code(peer) is NotReadyCode.STOPPING
    if peer.facts.not_ready and (is_restarting or max(peer.joined_at_ms, peer.flaps_at_ms) > cutoff_ms):
        peer = replace(peer, facts=replace(peer.facts, not_ready=""))
    return replace(peer, status=PeerStatus.ALIVE, left="", disconnected=False)


def describe_absent_nodes(state: State, test: TwoPlayerTest) -> Condition | None:
    """Name the nodes that a postponed verdict waits for, if none of them could take a job now."""
    key, review = test.spec.config, reviews.get_review(test)
    if review.hold is None or (config := state.config(key)) is None:
        return None
    stage = apply_conditions_of_test(state, config, reviews.get_test_name(test)).gate.stage
    nodes = find_nodes_for_second_opinion(state, stage, key)
    nodes -= {*review.hold.nodes, *(entry.node for entry in review.excluded)}
    if not nodes or nodes & find_suitable_nodes(state, stage, key):
        return None
    wait_s = RETURN_TIME_FACTOR * state.timing.dead_after_ms // 1000
    cause = f"the test waits up to {wait_s} s for the return of {reviews.format_node_names(sorted(nodes))}"
    return Condition(Wait.NODE, cause, f"if a node will not return, run `ringrift-node nodes drain {min(nodes)}`")


def get_doubted_node(test: TwoPlayerTest | None) -> tuple[str, ...]:
    """Return the node whose games cannot end a test's hold. If several nodes are in doubt, they check each other."""
    hold = reviews.get_review(test).hold
    return hold.nodes if hold is not None and len(hold.nodes) == 1 else ()


def lacks_second_opinion(state: State, test: TwoPlayerTest) -> bool:
    """Return whether the verdict of a running test is postponed, and no job is playing the games that it needs."""
    if reviews.get_review(test).hold is None or not reviews.is_test_running(test):
        return False
    return not has_job_on_other_node(state, test, get_doubted_node(test))


def list_second_opinion_items(state: State) -> list[Work]:
    """Return one runnable item of each test, baseline check or trend that waits for another node, oldest first."""
    items = [item for key in state.index.candidates for item in _iter_pending_baseline_repeats(state, key)]
    trend_names = (generated_ids.build_unique_name(generated_ids.WATCH, key) for key in state.training_lines)
    trend_items = (state.work[name] for name in map(state.index.unique.get, trend_names) if name)
    items += filter(_is_pending_repeat, trend_items)
    for name, item_names in state.index.gauntlet_work.items():
        test = reviews.find_two_player_test(state, name)
        if test is None or not lacks_second_opinion(state, test):
            continue
        pending = (item for item in map(state.work.__getitem__, item_names) if item.status is WorkStatus.PENDING)
        if item := next((item for item in pending if not find_item_obstacle(state, item, state.now_ms)), None):
            items.append(item)
    return sorted(items, key=lambda item: item.seq)


def is_test_stalled(state: State, test: TwoPlayerTest, wait_ms: int = MAX_ORDINARY_WAIT_MS) -> bool:
    """Return whether a postponed verdict has got none of the games that it needs for this long."""
    hold = reviews.get_review(test).hold
    if hold is None or not reviews.is_test_running(test):
        return False
    if not lacks_second_opinion(state, test):
        wait_ms *= PLAYING_JOB_FACTOR
    latest = next(reversed(state.index.test_matches.get(reviews.get_test_name(test), {}).values()), None)
    progress_ms = latest.at_ms if latest is not None and latest.peer not in get_doubted_node(test) else 0
    return state.now_ms >= max(hold.since_ms, progress_ms) + wait_ms


def is_gate_stalled(state: State, key: str) -> bool:
    """Return whether the verdict on a config's candidate waits for a node that is not about to become free."""
    repeats = _iter_pending_baseline_repeats(state, key)
    if any(state.now_ms >= item.created_at_ms + MAX_ORDINARY_WAIT_MS for item in repeats):
        return True
    names = (name for digest in queries.candidate_digests(state, key) for name in state.index.tests.get(digest, ()))
    return any(is_test_stalled(state, state.gauntlets[name]) for name in names)


def find_nodes_of_test(state: State, name: str) -> set[str]:
    """Return the nodes that have played or are playing for a two-player test."""
    test = reviews.find_two_player_test(state, name)
    if test is None:
        return set()
    items = (state.work[item] for item in state.index.gauntlet_work.get(name, ()))
    playing_nodes = {state.jobs[item.job].peer for item in items if item.status in LIVE_WORK}
    return playing_nodes | find_nodes_with_games(state, test)


def _iter_pending_baseline_repeats(state: State, key: str) -> Iterator[Work]:
    """Yield the baseline checks that repeat the games of one node."""
    for digest in queries.candidate_digests(state, key):
        checks, _ = list_validation_items_and_next_name(state, key, digest)
        if checks and _is_pending_repeat(checks[-1]):
            yield checks[-1]


def _is_pending_repeat(item: Work) -> bool:
    """Among the matches of baseline checks and trends, only a repeat on other nodes has a time to live."""
    return item.status is WorkStatus.PENDING and item.spec.ttl_ms > 0
