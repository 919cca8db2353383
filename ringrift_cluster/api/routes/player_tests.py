"""Routes that list and show gating tests, regression tests and A/B tests in one form."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from fastapi import APIRouter
from msgspec.structs import replace

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.api.admission.match_plans import MatchPlanDisplayData, copy_plans_for_display, is_ab_test
from ringrift_cluster.api.admission.new_tests import list_test_choices
from ringrift_cluster.api.admission.players import build_player_display_names
from ringrift_cluster.api.dependencies import READ, CurrentCall, CurrentState, Query
from ringrift_cluster.api.reads import paginate, read_state, resolve_config_filter, split_commas
from ringrift_cluster.api.routes.abtests import build_abtest_view
from ringrift_cluster.api.routes.gauntlets import build_gauntlet_page
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.diagnostics.waiting_tests import describe_test_pause, describe_test_progress
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.protocol import player_tests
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
from statemachine.commands.origins import Creator, Purpose
from statemachine.errors import Code
from statemachine.evaluation.reviews import TwoPlayerTest, get_test_name
from statemachine.generated_ids import shorten_random_id
from statemachine.models.registry import participant_model_digest
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet
from statemachine.state import State

router = APIRouter(tags=["tests"], route_class=ApiRoute)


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
async def list_tests(call: CurrentCall, query: Query[PlayerTestFilter]) -> PlayerTestList:
    """List gating tests, regression tests and A/B tests, newest first.

    `POST /abtest/create` and `POST /gauntlet/run` start a test. `POST /abtest/cancel` cancels an A/B test, and
    `POST /gauntlet/cancel` a test of another kind.
    """
    _validate_choice("kind", query.kind, PlayerTestKind)
    _validate_choice("result", query.result, PlayerTestResult)
    _validate_choice("started_by", query.started_by, PlayerTestStarter)
    wanted_models = set(split_commas(query.models))

    def matches_query(test: TwoPlayerTest) -> bool:
        if wanted_models and not wanted_models <= _collect_model_digests(test):
            return False
        if query.started_by and query.started_by != _classify_starter(test):
            return False
        kind, result = _classify_test(test)
        return query.config in ("", test.spec.config) and query.kind in ("", kind) and query.result in ("", result)

    def read_page(state: State) -> tuple[_Snapshot, dict[str, str], str]:
        resolve_config_filter(state, query.config)
        tests = _collect_tests(state)
        page, after = paginate(tests, query, matches_query)
        pauses = {get_test_name(test): describe_test_pause(state, test) for test in page}
        return _copy_tests(state, page, _name_tests(tests)), pauses, after

    snapshot, pauses, after = await read_state(call, read_page, query)
    rows = [replace(row, progress=pauses[row.test_id]) for row in snapshot.build_rows()]
    return PlayerTestList(rows, after)


@router.get("/tests/{test_id:any}", dependencies=[READ])
async def get_test(call: CurrentCall, test_id: str, query: Query[PlayerTestQuery]) -> PlayerTest:
    """Get the result of a test of any kind.

    `test_id` is the ID or the name of the test. The config can be left out of a name that is unique without it. The
    verdict is final when `result` is not `running` and `review.needs_recheck` is false.
    """

    def read_test(state: State) -> tuple[_Snapshot, str]:
        tests = _collect_tests(state)
        names = _name_tests(tests)
        test = tests.get(test_id) or tests[_find_id_by_name(names, test_id)]
        explain_item = SchedulingExplainer(state).explain_item
        progress = describe_test_progress(state, test, explain_item) if query.progress else ""
        return _copy_tests(state, [test], names), progress

    snapshot, progress = await read_state(call, read_test, query)
    (row,) = snapshot.build_rows()
    return replace(row, progress=progress)


@router.get("/players/choices", dependencies=[READ])
def get_test_choices(state: CurrentState, query: Query[PlayerTestChoicesQuery]) -> PlayerTestChoices:
    """List the baselines, code versions, parameters and gating lengths that a new test of a config can use."""
    return list_test_choices(state, query.config)


def _validate_choice(field: str, value: str, choices: type[StrEnum]) -> None:
    if value and value not in set(choices):
        raise Problem(Code.INVALID, f"unknown {field} {value!r}; expected one of {', '.join(choices)}")


def _collect_tests(state: State) -> dict[str, TwoPlayerTest]:
    """Return all tests by ID, oldest first."""
    tests: list[TwoPlayerTest] = [*state.gauntlets.values(), *filter(is_ab_test, state.plans.values())]
    return {get_test_name(test): test for test in sorted(tests, key=lambda test: test.seq)}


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


def _name_tests(tests: dict[str, TwoPlayerTest]) -> dict[str, str]:
    """Return the name of each test by its ID. Later tests that would get the same name are numbered from 2."""
    names = {}
    uses: Counter[str] = Counter()
    for test_id, test in tests.items():
        origin = get_test_origin(test)
        if isinstance(test, Gauntlet) and origin.purpose in (Purpose.GATING, Purpose.REGRESSION_CHECK):
            short_id = f"{player_tests.classify_gauntlet_kind(test)}-g{origin.generation}"
        else:
            short_id = shorten_random_id(test_id)
        name = f"{test.spec.config}/{short_id}"
        uses[name] += 1
        names[test_id] = name if uses[name] == 1 else f"{name}.{uses[name]}"
    return names


def _find_id_by_name(names: dict[str, str], word: str) -> str:
    """Return the ID of the only test with a name, which may lack its config. Raises Problem."""
    matches = [test_id for test_id, name in names.items() if word in (name, name.partition("/")[2])]
    if len(matches) > 1:
        choices = ", ".join(names[test_id] for test_id in matches[:10])
        raise Problem(Code.CONFLICT, f"several tests have the name {word!r}; use one of {choices}")
    if not matches:
        hint = similar_ids_hint(word, reversed(names.values())) or "; run `ringrift-node tests list`"
        raise Problem(Code.NOT_FOUND, f"unknown test {word!r}{hint}")
    return matches[0]


def _copy_tests(state: State, tests: Sequence[TwoPlayerTest], names: dict[str, str]) -> _Snapshot:
    gauntlets = [test for test in tests if isinstance(test, Gauntlet)]
    page = build_gauntlet_page(state, gauntlets, "")
    opponent_names = build_player_display_names(state, ((row.spec.config, row.spec.opponent) for row in gauntlets))
    rows = player_tests.convert_gauntlets(page)
    gating_tests = [replace(row, name_b=opponent_names[row.config][row.b]) for row in rows]
    ab_tests = copy_plans_for_display(state, [test for test in tests if not isinstance(test, Gauntlet)])
    return _Snapshot({test_id: names[test_id] for test_id in map(get_test_name, tests)}, gating_tests, ab_tests)
