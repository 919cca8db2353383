"""Decides which failed evaluations count against a test, since a failure on one node says nothing about a player."""

from __future__ import annotations

from ringrift_cluster.controllers.evaluation.verdict_checks import MAX_TRIED_NODES, find_usable_nodes
from ringrift_cluster.scheduler.evaluation_nodes import (
    find_nodes_with_games,
    find_suitable_nodes,
    has_job_on_other_node,
)
from statemachine.evaluation import reviews
from statemachine.evaluation.reviews import TwoPlayerTest, format_node_names
from statemachine.jobs.retries import POISONED
from statemachine.reasons import get_item_reason_code
from statemachine.schema.work import Work, WorkStatus, get_last_job_id
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import ReasonCode

#: The prefix with which an evaluation program reports that player `a` or `b` cannot play.
CANNOT_PLAY = "player {} cannot play: "
#: Without a record of the failing nodes, this many failed items show that other nodes would not succeed either.
MIN_CONCLUSIVE_FAILURES = 4
MAX_ERROR_CHARS = 1_024


def get_full_error(state: State, item: Work) -> str:
    """Return why an item ended without a result. An item that failed on many nodes quotes only a part of each error."""
    job = state.jobs.get(get_last_job_id(item))
    if item.error_class == POISONED and job is not None:
        return f"it failed on {format_node_names(sorted(set(item.failed_on)))}: {job.error[:MAX_ERROR_CHARS]}"
    return item.reason or item.status


def find_blamed_side(reason: str) -> tuple[str, str] | None:
    """Return the side, `a` or `b`, that an evaluation's error says cannot play, and that player's error."""
    for side in "ab":
        _, _, error = reason.partition(CANNOT_PLAY.format(side))
        if error:
            return side, error
    return None


def select_failures_of_test(state: State, config: GameConfig, test: TwoPlayerTest, failed: list[Work]) -> list[Work]:
    """Return the failed or cancelled items of a two-player test that cannot be blamed on particular nodes."""
    review = reviews.get_review(test)
    failed = [item for item in failed if item.finished_at_ms >= review.withdrawn_at_ms]
    if not failed:
        return []
    bad_nodes = {entry.node for entry in review.failing} | {entry.node for entry in review.excluded}
    nodes_with_games = find_nodes_with_games(state, test)
    if not _may_other_nodes_succeed(state, config, test, nodes_with_games):
        if not nodes_with_games:
            return failed
        # The players have worked, so a node that has never played says nothing about them.
        bad_nodes -= nodes_with_games
    return [item for item in failed if not _has_failed_only_on(item, bad_nodes)]


def _has_failed_only_on(item: Work, nodes: set[str]) -> bool:
    return item.status is WorkStatus.FAILED and bool(item.failed_on) and nodes.issuperset(item.failed_on)


def _may_other_nodes_succeed(state: State, config: GameConfig, test: TwoPlayerTest, nodes_with_games: set[str]) -> bool:
    if not find_usable_nodes(state, config, test, includes_suspect_nodes=True):
        return False
    failing_nodes = [entry.node for entry in reviews.get_review(test).failing]
    if len(failing_nodes) < MAX_TRIED_NODES:
        return True
    has_working_node = bool(nodes_with_games.difference(failing_nodes))
    return has_working_node or has_job_on_other_node(state, test, failing_nodes)


def select_failures_of_match(state: State, failed: list[Work]) -> list[Work]:
    """Return the failed or cancelled items of a tournament's match, except while untried nodes may still play it."""
    tried_nodes: set[str] = set()
    for item in failed:
        tried_nodes.update(item.failed_on)
    if not tried_nodes or (len(failed) >= MIN_CONCLUSIVE_FAILURES and len(tried_nodes) > 1):
        return failed
    spec = failed[-1].spec
    if find_suitable_nodes(state, spec, spec.config, includes_suspect_nodes=True) <= tried_nodes:
        return failed
    return [item for item in failed if not _has_failed_only_on(item, tried_nodes)]


def was_cancelled_as_unneeded(item: Work) -> bool:
    """Return whether a controller has cancelled an evaluation that its test no longer needed, which is no failure."""
    return get_item_reason_code(item) in (ReasonCode.TEST_ENDED, ReasonCode.BOOK_EXHAUSTED)
