"""Lists and shows gating tests, regression tests and A/B tests in one form."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.diagnostics.waiting_tests import describe_test_pause, describe_test_progress
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.evaluation.abtest_views import build_abtest_view
from ringrift_cluster.operations.evaluation.conditions import build_conditions_view
from ringrift_cluster.operations.evaluation.gauntlets import compute_sprt_statistic
from ringrift_cluster.operations.evaluation.match_plans import MatchPlanDisplayData, copy_plans_for_display
from ringrift_cluster.operations.evaluation.player_test_names import PlayerTestNames
from ringrift_cluster.operations.evaluation.players import build_model_display_names, build_player_display_names
from ringrift_cluster.operations.evaluation.review_views import build_verdict_review
from ringrift_cluster.operations.lookups import paginate, resolve_config_filter, split_commas, validate_status_filter
from ringrift_cluster.protocol.abtests import AbTest
from ringrift_cluster.protocol.player_tests import (
    PlayerTest,
    PlayerTestFilter,
    PlayerTestKind,
    PlayerTestQuery,
    PlayerTestResult,
    PlayerTestStarter,
    classify_gauntlet_kind,
    classify_gauntlet_result,
)
from ringrift_cluster.protocol.sprt import SprtStatus
from statemachine.commands.origins import Creator
from statemachine.evaluation.reviews import TwoPlayerTest, get_test_name
from statemachine.models.registry import participant_model_digest
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.plans import PlanStatus
from statemachine.state import State
from statemachine.tallies import wins_draws_losses


class PlayerTestSnapshot(NamedTuple):
    """The data of some tests, copied from the state. A/B tests are evaluated outside the state machine's thread."""

    #: The name of each test by its ID, in the order of the response.
    names: dict[str, str]
    #: The progress of each test, or the reason why it is paused, by its ID.
    progress: dict[str, str]
    gating_tests: list[PlayerTest]
    ab_tests: list[MatchPlanDisplayData]

    def build_rows(self) -> list[PlayerTest]:
        ab_tests = (_convert_ab_test(build_abtest_view(plan)) for plan in self.ab_tests)
        rows = {row.test_id: row for row in (*self.gating_tests, *ab_tests)}
        return [
            replace(rows[test_id], name=name, progress=self.progress[test_id]) for test_id, name in self.names.items()
        ]


def read_test_page(state: State, names: PlayerTestNames, query: PlayerTestFilter) -> tuple[PlayerTestSnapshot, str]:
    """Return the tests that match a filter, and the cursor of the next page."""
    validate_status_filter(query.kind, PlayerTestKind, "kind")
    validate_status_filter(query.result, PlayerTestResult, "result")
    validate_status_filter(query.started_by, PlayerTestStarter, "started_by")
    resolve_config_filter(state, query.config)
    wanted_models = set(split_commas(query.models))

    def matches_query(name: str) -> bool:
        test = names.get_test(state, name)
        if not get_test_name(test).startswith(query.id_prefix):
            return False
        if wanted_models and not wanted_models <= _collect_model_digests(test):
            return False
        if query.started_by and query.started_by != _classify_starter(test):
            return False
        kind, result = _classify_test(test)
        return query.config in ("", test.spec.config) and query.kind in ("", kind) and query.result in ("", result)

    page_names, after = paginate(names.by_id, query, matches_query)
    page = [names.get_test(state, name) for name in page_names]
    return _copy_tests(
        state, page, names, {get_test_name(test): describe_test_pause(state, test) for test in page}
    ), after


def read_test(state: State, names: PlayerTestNames, test_id: str, query: PlayerTestQuery) -> PlayerTestSnapshot:
    test = names.get_test(state, names.resolve_name(test_id))
    progress = describe_test_progress(state, test, SchedulingExplainer(state).explain_item) if query.progress else ""
    return _copy_tests(state, [test], names, {get_test_name(test): progress})


def _collect_model_digests(test: TwoPlayerTest) -> set[str]:
    if isinstance(test, Gauntlet):
        return {test.spec.candidate, participant_model_digest(test.spec.opponent)}
    return set(map(participant_model_digest, test.spec.players))


def _classify_test(test: TwoPlayerTest) -> tuple[PlayerTestKind, PlayerTestResult]:
    if isinstance(test, Gauntlet):
        return classify_gauntlet_kind(test), classify_gauntlet_result(test)
    return PlayerTestKind.AB, _classify_ab_test_result(test.status, test.winner, test.spec.players[0])


def _classify_starter(test: TwoPlayerTest) -> PlayerTestStarter:
    is_routine = get_test_origin(test).creator is Creator.PIPELINE
    return PlayerTestStarter.PIPELINE if is_routine else PlayerTestStarter.USER


def _copy_tests(
    state: State, tests: Sequence[TwoPlayerTest], names: PlayerTestNames, progress: dict[str, str]
) -> PlayerTestSnapshot:
    gauntlets = [test for test in tests if isinstance(test, Gauntlet)]
    opponent_names = build_player_display_names(state, ((row.spec.config, row.spec.opponent) for row in gauntlets))
    gating_tests = [
        _build_gauntlet_row(state, row, opponent_names[row.spec.config][row.spec.opponent]) for row in gauntlets
    ]
    ab_tests = copy_plans_for_display(state, [test for test in tests if not isinstance(test, Gauntlet)])
    return PlayerTestSnapshot(
        {test_id: names.by_id[test_id] for test_id in map(get_test_name, tests)}, progress, gating_tests, ab_tests
    )


def _classify_ab_test_result(status: str, winner: str, first_player: str) -> PlayerTestResult:
    if status != PlanStatus.COMPLETED:
        return PlayerTestResult(status)
    if not winner:
        return PlayerTestResult.INCONCLUSIVE
    return PlayerTestResult.PASSED if winner == first_player else PlayerTestResult.FAILED


def _convert_ab_test(test: AbTest) -> PlayerTest:
    """Return an A/B test in the common form, with its ID as its name."""
    return PlayerTest(
        test_id=test.test_id,
        name=test.test_id,
        kind=PlayerTestKind.AB,
        config=test.config,
        result=_classify_ab_test_result(test.status, test.winner, test.a),
        status=test.status,
        summary=test.verdict,
        description=test.description,
        a=test.a,
        b=test.b,
        name_a=test.names[test.a],
        name_b=test.names[test.b],
        wins=test.wins_a,
        draws=test.draws,
        losses=test.wins_b,
        max_games=test.target_games,
        elo=test.elo,
        elo_low=test.elo_low,
        elo_high=test.elo_high,
        confidence=test.confidence,
        sprt=test.sprt,
        started_at_ms=test.started_at_ms,
        finished_at_ms=test.finished_at_ms,
        conditions=test.conditions,
        review=test.review,
    )


def _build_gauntlet_row(state: State, gauntlet: Gauntlet, name_b: str) -> PlayerTest:
    """Return a gating or regression test in the common form, with its ID as its name."""
    spec = gauntlet.spec
    review = build_verdict_review(state, gauntlet, "the candidate", "the opponent")
    reading = compute_sprt_statistic(state, gauntlet)
    wins, draws, losses = wins_draws_losses(gauntlet.tally)
    name_a = build_model_display_names(state, [spec.candidate], None).get(spec.candidate, spec.candidate)
    is_exact = bool(gauntlet.exact_llr)
    return PlayerTest(
        test_id=spec.gauntlet,
        name=spec.gauntlet,
        kind=classify_gauntlet_kind(gauntlet),
        config=spec.config,
        result=classify_gauntlet_result(gauntlet),
        status=gauntlet.status,
        summary=review.reason.partition("\n")[0]
        or _summarize_gauntlet(gauntlet, name_a, name_b, wins + draws + losses),
        a=spec.candidate,
        b=spec.opponent,
        name_a=name_a,
        name_b=name_b,
        wins=wins,
        draws=draws,
        losses=losses,
        max_games=spec.cap_games,
        elo=reading.elo,
        elo_low=reading.elo_low,
        elo_high=reading.elo_high,
        sprt=SprtStatus("one-sided", is_exact, spec.elo0, spec.elo1, False, reading.llr, reading.lower, reading.upper),
        started_at_ms=gauntlet.started_at_ms,
        finished_at_ms=gauntlet.finished_at_ms,
        conditions=build_conditions_view(state, gauntlet),
        review=review,
    )


def _summarize_gauntlet(gauntlet: Gauntlet, name_a: str, name_b: str, games: int) -> str:
    if gauntlet.status is GauntletStatus.RUNNING:
        return f"undecided after {games} of at most {gauntlet.spec.cap_games} games"
    if gauntlet.status in (GauntletStatus.ACCEPTED, GauntletStatus.REJECTED):
        return f"{name_a} was {gauntlet.status} after {games} games against {name_b}"
    return f"no verdict after {games} games"
