"""Routes that list and show gating tests, regression tests and A/B tests in one form."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.abtests import build_abtest_view
from ringrift_cluster.api.routes.gauntlets import build_gauntlet_page
from ringrift_cluster.diagnostics.waiting_tests import describe_test_pause, describe_test_progress
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.evaluation.match_plans import MatchPlanDisplayData, copy_plans_for_display
from ringrift_cluster.operations.evaluation.new_tests import list_test_choices
from ringrift_cluster.operations.evaluation.player_test_names import PlayerTestNames
from ringrift_cluster.operations.evaluation.players import build_player_display_names
from ringrift_cluster.operations.lookups import paginate, resolve_config_filter, split_commas
from ringrift_cluster.protocol import player_tests
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.player_tests import (
    PlayerTest,
    PlayerTestChoices,
    PlayerTestChoicesQuery,
    PlayerTestFilter,
    PlayerTestKind,
    PlayerTestList,
    PlayerTestQuery,
    PlayerTestResult,
    PlayerTestStarter,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.origins import Creator
from statemachine.errors import Code
from statemachine.evaluation.reviews import TwoPlayerTest, get_test_name
from statemachine.models.registry import participant_model_digest
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet
from statemachine.state import State

router = Router("tests")


class _Snapshot(NamedTuple):
    """The data of some tests, copied from the state. A/B tests are evaluated outside the state machine's thread."""

    #: The name of each test by its ID, in the order of the response.
    names: dict[str, str]
    gating_tests: list[PlayerTest]
    ab_tests: list[MatchPlanDisplayData]

    def build_rows(self) -> list[PlayerTest]:
        ab_tests = (player_tests.convert_ab_test(build_abtest_view(plan)) for plan in self.ab_tests)
        rows = {row.test_id: row for row in (*self.gating_tests, *ab_tests)}
        return [replace(rows[test_id], name=name) for test_id, name in self.names.items()]


@router.get("/tests", dependencies=[READ])
async def list_tests(call: RequestContext, query: PlayerTestFilter) -> PlayerTestList:
    """List gating tests, regression tests and A/B tests, newest first.

    `POST /abtest/create` and `POST /gauntlet/run` start a test. `POST /abtest/cancel` cancels an A/B test, and
    `POST /gauntlet/cancel` a test of another kind.
    """
    _validate_choice("kind", query.kind, PlayerTestKind)
    _validate_choice("result", query.result, PlayerTestResult)
    _validate_choice("started_by", query.started_by, PlayerTestStarter)
    wanted_models = set(split_commas(query.models))

    def matches_query(test: TwoPlayerTest) -> bool:
        if not get_test_name(test).startswith(query.id_prefix):
            return False
        if wanted_models and not wanted_models <= _collect_model_digests(test):
            return False
        if query.started_by and query.started_by != _classify_starter(test):
            return False
        kind, result = _classify_test(test)
        return query.config in ("", test.spec.config) and query.kind in ("", kind) and query.result in ("", result)

    def read_page(state: State, names: PlayerTestNames) -> tuple[_Snapshot, dict[str, str], str]:
        resolve_config_filter(state, query.config)
        page_names, after = paginate(names.by_id, query, lambda name: matches_query(names.get_test(state, name)))
        page = [names.get_test(state, name) for name in page_names]
        pauses = {get_test_name(test): describe_test_pause(state, test) for test in page}
        return _copy_tests(state, page, names.by_id), pauses, after

    snapshot, pauses, after = await _read_with_names(call, read_page, query)
    rows = [replace(row, progress=pauses[row.test_id]) for row in snapshot.build_rows()]
    return PlayerTestList(rows, after)


@router.get("/tests/{test_id:any}", dependencies=[READ])
async def get_test(call: RequestContext, test_id: str, query: PlayerTestQuery) -> PlayerTest:
    """Get the result of a test of any kind.

    `test_id` is the ID or the name of the test. The config can be left out of a name that is unique without it. The
    verdict is final when `result` is not `running` and `review.needs_recheck` is false.
    """

    def read_test(state: State, names: PlayerTestNames) -> tuple[_Snapshot, str]:
        test = names.get_test(state, names.resolve_name(test_id))
        explain_item = SchedulingExplainer(state).explain_item
        progress = describe_test_progress(state, test, explain_item) if query.progress else ""
        return _copy_tests(state, [test], names.by_id), progress

    snapshot, progress = await _read_with_names(call, read_test, query)
    (row,) = snapshot.build_rows()
    return replace(row, progress=progress)


@router.get("/players/choices", dependencies=[READ])
def get_test_choices(state: State, query: PlayerTestChoicesQuery) -> PlayerTestChoices:
    """List the baselines, code versions, parameters and gating lengths that a new test of a config can use."""
    return list_test_choices(state, query.config)


def _validate_choice(field: str, value: str, choices: type[StrEnum]) -> None:
    if value and value not in set(choices):
        raise Problem(Code.INVALID, f"unknown {field} {value!r}; expected one of {', '.join(choices)}")


async def _read_with_names[T](call: RequestContext, query: Callable[[State, PlayerTestNames], T], view: View) -> T:
    """Run a query once all tests have names. The first request for a long history needs several reads for that."""
    names = call.services.test_names

    def query_if_named(state: State) -> T | None:
        return query(state, names) if names.name_new_tests(state) else None

    result = await read_state(call, query_if_named, view)
    while result is None:
        result = await read_state(call, query_if_named)
    return result


def _collect_model_digests(test: TwoPlayerTest) -> set[str]:
    if isinstance(test, Gauntlet):
        return {test.spec.candidate, participant_model_digest(test.spec.opponent)}
    return set(map(participant_model_digest, test.spec.players))


def _classify_test(test: TwoPlayerTest) -> tuple[PlayerTestKind, PlayerTestResult]:
    if isinstance(test, Gauntlet):
        return player_tests.classify_gauntlet_kind(test), player_tests.classify_gauntlet_result(test)
    return PlayerTestKind.AB, player_tests.classify_ab_test_result(test.status, test.winner, test.spec.players[0])


def _classify_starter(test: TwoPlayerTest) -> PlayerTestStarter:
    is_routine = get_test_origin(test).creator is Creator.PIPELINE
    return PlayerTestStarter.PIPELINE if is_routine else PlayerTestStarter.USER


def _copy_tests(state: State, tests: Sequence[TwoPlayerTest], names: dict[str, str]) -> _Snapshot:
    gauntlets = [test for test in tests if isinstance(test, Gauntlet)]
    page = build_gauntlet_page(state, gauntlets, "")
    opponent_names = build_player_display_names(state, ((row.spec.config, row.spec.opponent) for row in gauntlets))
    rows = player_tests.convert_gauntlets(page)
    gating_tests = [replace(row, name_b=opponent_names[row.config][row.b]) for row in rows]
    ab_tests = copy_plans_for_display(state, [test for test in tests if not isinstance(test, Gauntlet)])
    return _Snapshot({test_id: names[test_id] for test_id in map(get_test_name, tests)}, gating_tests, ab_tests)
