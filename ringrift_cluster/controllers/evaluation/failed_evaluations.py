"""Decides which failed evaluations count against a test, since a failure on one node says nothing about a player."""

from __future__ import annotations

from ringrift_cluster.controllers.evaluation.pairings import count_unfinished_game_groups, list_evaluations_of_match
from ringrift_cluster.controllers.evaluation.player_test_records import PlayerTestRecord
from ringrift_cluster.controllers.evaluation.verdict_checks import MAX_TRIED_NODES, find_usable_nodes
from ringrift_cluster.controllers.work_items import is_available
from ringrift_cluster.scheduler.evaluation_nodes import (
    find_nodes_with_games,
    find_suitable_nodes,
    has_job_on_other_node,
)
from statemachine import queries
from statemachine.evaluation import reviews
from statemachine.evaluation.reviews import TwoPlayerTest, format_node_names
from statemachine.jobs.retries import POISONED
from statemachine.models.registry import get_failed_gauntlets_of_candidate, participant_model_digest
from statemachine.reasons import get_item_reason_code
from statemachine.schema.plans import Plan
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import ReasonCode

#: The prefix with which an evaluation program reports that player `a` or `b` cannot play.
CANNOT_PLAY = "player {} cannot play: "
#: Without a record of the failing nodes, this many failed items show that other nodes would not succeed either.
MIN_CONCLUSIVE_FAILURES = 4
#: Number of permanently failed evaluations that a short match tolerates.
MAX_FAILED_EVALUATIONS = 3
MAX_ERROR_CHARS = 1_024
LOST_FILE_REASON = "the player's file is no longer available on any node"
LOST_CANDIDATE = "the candidate's model file is no longer available on any node"
LOST_OPPONENT = "the opponent's model file is no longer available on any node"


def is_file_of_player_lost(state: State, player: str) -> bool:
    digest = participant_model_digest(player)
    return bool(digest) and not is_available(state, digest)


def describe_lost_player(state: State, test: PlayerTestRecord) -> str:
    """Name the player whose file is lost, or return "". A gating test awaits a lost champion, which raises an alert."""
    row = test.row
    if isinstance(row, Plan):
        lost_sides = [side for side, player in (("a", test.a), ("b", test.b)) if is_file_of_player_lost(state, player)]
        return CANNOT_PLAY.format(lost_sides[0]) + LOST_FILE_REASON if lost_sides else ""
    if not is_available(state, test.a):
        return LOST_CANDIDATE
    is_champion = participant_model_digest(test.b) == queries.champion_digest(state, row.spec.config)
    return LOST_OPPONENT if is_file_of_player_lost(state, test.b) and not is_champion else ""


def explain_excess_failures(state: State, config: GameConfig, test: PlayerTestRecord) -> str:
    """Explain why a test's failed evaluations show that it cannot be played, or return "" if they do not."""
    items = list_evaluations_of_match(state, test.stem)
    failed = _select_failures_of_test(state, config, test.row, list_failed_items(items))
    if not failed:
        return ""
    error = get_full_error(state, failed[-1])
    blame = find_blamed_side(error)
    if isinstance(test.row, Plan):
        # A user waits for the test, and should learn at once that it cannot start.
        is_tolerant = bool(test.games or (blame is None and count_unfinished_game_groups(items)))
    else:
        is_tolerant = not get_failed_gauntlets_of_candidate(state.models[test.a])
    if is_tolerant and len(failed) <= count_tolerated_failures(items):
        return ""
    if blame is not None and isinstance(test.row, Plan):
        side, error = blame
        return CANNOT_PLAY.format(side) + error
    return f"evaluations failed: {len(failed)}; last failure in {failed[-1].work}: {error[:MAX_ERROR_CHARS]}"


def list_failed_items(items: list[Work]) -> list[Work]:
    """Return the evaluations that ended without a result, except those that their test no longer needed.

    A successor that never ran is not counted, because it is cancelled whenever its predecessor fails.
    """
    return [
        item
        for item in items
        if item.status not in (*OPEN_WORK, WorkStatus.COMPLETED)
        if item.grants or not item.spec.depends_on
        if get_item_reason_code(item) not in (ReasonCode.TEST_ENDED, ReasonCode.BOOK_EXHAUSTED)
    ]


def count_tolerated_failures(items: list[Work]) -> int:
    """Return how many evaluations of a match may fail permanently. A long match tolerates one in a hundred."""
    return max(MAX_FAILED_EVALUATIONS, sum(item.status is WorkStatus.COMPLETED for item in items) // 100)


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


def _select_failures_of_test(state: State, config: GameConfig, test: TwoPlayerTest, failed: list[Work]) -> list[Work]:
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
