"""Lists and shows gating tests, regression tests and A/B tests in one form."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.diagnostics.waiting_tests import describe_test_pause, describe_test_progress
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.evaluation.player_test_names import PlayerTestNames
from ringrift_cluster.operations.evaluation.player_test_views import (
    PlayerTestDisplayData,
    build_test_view,
    classify_test,
    copy_tests_for_display,
)
from ringrift_cluster.operations.lookups import paginate, resolve_config_filter, split_commas, validate_status_filter
from ringrift_cluster.protocol.player_tests import (
    PlayerTest,
    PlayerTestFilter,
    PlayerTestKind,
    PlayerTestQuery,
    PlayerTestResult,
    PlayerTestStarter,
)
from statemachine.commands.origins import Creator
from statemachine.evaluation.reviews import TwoPlayerTest, get_test_name
from statemachine.models.registry import participant_model_digest
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet
from statemachine.state import State


class PlayerTestSnapshot(NamedTuple):
    """The data of some tests, copied from the state, so that they are evaluated outside the state machine's thread."""

    tests: list[PlayerTestDisplayData]
    #: The name of each test by its ID.
    names: dict[str, str]
    #: The progress of each test, or the reason why it is paused, by its ID.
    progress: dict[str, str]

    def build_rows(self) -> list[PlayerTest]:
        rows = map(build_test_view, self.tests)
        return [replace(row, name=self.names[row.test_id], progress=self.progress[row.test_id]) for row in rows]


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
        kind, result = classify_test(test)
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


def _classify_starter(test: TwoPlayerTest) -> PlayerTestStarter:
    is_routine = get_test_origin(test).creator is Creator.PIPELINE
    return PlayerTestStarter.PIPELINE if is_routine else PlayerTestStarter.USER


def _copy_tests(
    state: State, tests: Sequence[TwoPlayerTest], names: PlayerTestNames, progress: dict[str, str]
) -> PlayerTestSnapshot:
    names_by_id = {test_id: names.by_id[test_id] for test_id in progress}
    return PlayerTestSnapshot(copy_tests_for_display(state, tests), names_by_id, progress)
