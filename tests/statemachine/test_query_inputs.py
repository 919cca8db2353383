"""Recording the inputs of a query: a change to anything that the query has read is never missed."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from statemachine import settings as st
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.configs import PauseConfig
from statemachine.errors import Code
from statemachine.machine import StateMachine
from statemachine.query_inputs import CLOCK_RESOLUTION_MS, INDEX_SOURCES, STATE_SOURCES, InputRecorder, QueryInputs
from statemachine.state import State
from tests.statemachine.invariants import plain_indexes
from tests.support.histories import generate_history
from tests.support.state_machine import (
    CONFIG,
    add_claimable_work,
    add_work,
    change_setting,
    define_game_config,
    given,
    join_node,
)


def record_inputs(query: Callable[[State], object], state: State) -> QueryInputs:
    return InputRecorder().run_query(query, state)[1]


def test_only_a_write_to_a_table_that_was_read_is_a_change():
    cluster = given(join_node("a"))
    count, inputs = InputRecorder().run_query(lambda state: len(state.peers), cluster.state)
    assert count == 1
    cluster.when(add_claimable_work("w1")).advance_time(5_000)
    assert not inputs.have_changed(cluster.state)
    cluster.when(join_node("b"))
    assert inputs.have_changed(cluster.state)


def test_reads_inside_methods_of_the_state_and_its_indexes_are_recorded():
    cluster = given()
    queue_inputs = record_inputs(lambda state: list(state.index.groups()), cluster.state)
    setting_inputs = record_inputs(lambda state: state.controller("training"), cluster.state)
    cluster.when(add_claimable_work("w1"))
    assert (queue_inputs.have_changed(cluster.state), setting_inputs.have_changed(cluster.state)) == (True, False)
    cluster.when(change_setting("controller/training", st.Controller(enabled=False)))
    assert setting_inputs.have_changed(cluster.state)


@pytest.mark.parametrize(
    "change",
    [
        PauseConfig(CONFIG),
        StartBranches((BranchSpec(f"{CONFIG}.b", CONFIG, "b", anew=True),)),
        define_game_config("other"),
    ],
)
def test_every_change_of_the_configs_in_effect_wakes_a_query_that_reads_them(change):
    cluster = given(define_game_config())
    inputs = record_inputs(lambda state: state.configs(), cluster.state)
    cluster.apply_steps(change)
    assert inputs.have_changed(cluster.state)


def test_a_refused_command_is_no_change():
    cluster = given()
    inputs = record_inputs(lambda state: len(state.work), cluster.state)
    cluster.assert_refused(add_work("w1", template="missing"), Code.INVALID)
    assert not inputs.have_changed(cluster.state)


def test_the_clock_is_an_input_only_of_queries_that_read_it():
    cluster = given()
    clock_inputs = record_inputs(lambda state: state.now_ms, cluster.state)
    pause_inputs = record_inputs(lambda state: state.is_paused, cluster.state)
    cluster.advance_time(CLOCK_RESOLUTION_MS - 1)
    assert not clock_inputs.have_changed(cluster.state)
    cluster.advance_time(1)
    assert (clock_inputs.have_changed(cluster.state), pause_inputs.have_changed(cluster.state)) == (True, False)
    cluster.when(PauseCluster(paused=True))
    assert pause_inputs.have_changed(cluster.state)


def test_an_attribute_without_known_sources_changes_with_every_entry():
    cluster = given()
    inputs = record_inputs(lambda state: len(state.latest_claims), cluster.state)
    assert not inputs.have_changed(cluster.state)
    cluster.apply()
    assert inputs.have_changed(cluster.state)


def test_a_state_from_a_snapshot_is_a_change_and_the_recorder_follows_it():
    cluster, recorder = given(), InputRecorder()
    _, inputs = recorder.run_query(lambda state: len(state.peers), cluster.state)
    restored = cluster.copy_via_snapshot().when(join_node("a"))
    assert inputs.have_changed(restored.state)
    assert recorder.run_query(lambda state: len(state.peers), restored.state)[0] == 1


def test_no_value_or_input_of_a_query_outlives_it_even_after_an_error():
    cluster, recorder = given(), InputRecorder()
    kept_view, _ = recorder.run_query(lambda state: state, cluster.state)
    with pytest.raises(ZeroDivisionError):
        recorder.run_query(lambda state: state.now_ms // 0, cluster.state)
    for _ in range(2):
        cluster.advance_time(1_000)
        assert kept_view.now_ms == cluster.now_ms
    assert kept_view.unwrap() is cluster.state.unwrap()
    assert recorder.run_query(lambda state: len(state.peers), cluster.state)[1].tables == {"peers"}


def copy_attributes(state: State) -> dict[tuple[str, str], object]:
    """Return the values that have declared sources, except the cluster row and a cache that reads fill."""
    values: dict[tuple[str, str], object] = {}
    for name in STATE_SOURCES.keys() - {"cluster", "voters", "_group_cache"}:
        value = getattr(state, name)
        values["state", name] = value.copy() if isinstance(value, dict | set) else value
    indexes = plain_indexes(state.index)
    return values | {("index", name): repr(value) for name, value in indexes.items() if name in INDEX_SOURCES}


@pytest.mark.system
@pytest.mark.many_cases
def test_an_attribute_changes_only_together_with_one_of_its_source_tables():
    machine = StateMachine()
    state = machine.state
    before = copy_attributes(state)
    changed_attributes = set()
    for index, term, entry in generate_history(seed=3, entries=200):
        machine.apply(index, term, entry)
        after = copy_attributes(state)
        for owner, name in (key for key in after if after[key] != before[key]):
            tables = (INDEX_SOURCES if owner == "index" else STATE_SOURCES)[name]
            assert any(state.changed_at_index[table] == index for table in tables), (name, index)
            changed_attributes.add((owner, name))
        before = after
    assert len(changed_attributes) > len(before) // 3
