"""Builds the API views of A/B tests."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import list_evaluations_of_match
from ringrift_cluster.operations.evaluation.match_plans import (
    find_tournament_or_abtest,
    paginate_tournaments_or_abtests,
)
from ringrift_cluster.operations.evaluation.player_test_views import (
    PlayerTestDisplayData,
    build_test_view,
    copy_tests_for_display,
    count_game_groups_by_score,
)
from ringrift_cluster.protocol.abtests import AbTest, AbTestQuery
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.player_tests import PlayerTestResult
from statemachine.evaluation.match_details import BOOK_SIZE, DETERMINISTIC, find_book_of_test
from statemachine.evaluation.progress import TEST
from statemachine.jobs.results import match_id_of_job
from statemachine.schema.work import WorkStatus
from statemachine.state import State


def build_abtest_view(data: PlayerTestDisplayData) -> AbTest:
    view = build_test_view(data)
    return build_struct_from_attributes(
        AbTest,
        view,
        data,
        winner={PlayerTestResult.PASSED: view.a, PlayerTestResult.FAILED: view.b}.get(view.result, ""),
        verdict=view.summary,
        target_games=view.max_games,
        fixed=view.sprt is None,
        wins_a=view.wins,
        wins_b=view.losses,
        score=data.test.sample.mean,
        pairs=count_game_groups_by_score(data.test),
        counts={},
    )


def read_abtest_page(state: State, query: PlanFilter) -> tuple[list[PlayerTestDisplayData], str]:
    rows, after = paginate_tournaments_or_abtests(state, query, tests=True)
    return copy_tests_for_display(state, rows), after


def get_abtest_status(state: State, query: AbTestQuery) -> AbTest:
    """Get the status and results of an A/B test.

    `elo` is the Elo advantage of player `a` over player `b`, computed only from the games of this A/B test.
    """
    (data,) = copy_tests_for_display(state, [find_tournament_or_abtest(state, query.test_id, tests=True)])
    view = build_abtest_view(data)
    return replace(view, counts=_sum_evaluation_counters_except_score(state, view.test_id))


def _sum_evaluation_counters_except_score(state: State, test: str) -> dict[str, int]:
    """Sum the counts of the evaluations whose games count, except for those that describe the score or the book."""
    matches = state.index.test_matches.get(test, {})
    totals: Counter[str] = Counter()
    for item in list_evaluations_of_match(state, f"{test}/{TEST}"):
        if item.status is not WorkStatus.COMPLETED:
            continue
        match = matches.get(match_id_of_job(state.jobs[item.job]))
        if match is not None and not match.voided:
            totals.update(item.counts)
    names = totals.keys() - {"games", "groups", "wins", "draws", "losses"}
    if find_book_of_test(state, test) is not None:
        names -= {BOOK_SIZE, DETERMINISTIC}
    return {name: totals[name] for name in sorted(names)}
