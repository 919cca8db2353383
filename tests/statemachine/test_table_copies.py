"""Table copies, from which a snapshot is written while commands continue to be applied."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import given as everything
from hypothesis import strategies as some

from statemachine import settings as st
from statemachine import snapshot_format, table_copies
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import CancelWork
from statemachine.machine import StateMachine
from statemachine.schema.tables import Row
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from tests.statemachine.invariants import check_copies
from tests.support.histories import generate_history
from tests.support.state_machine import StateMachineCluster, add_work, given, join_node


@pytest.fixture(autouse=True)
def _every_table_is_long(monkeypatch):
    monkeypatch.setattr(table_copies, "LARGE_TABLE_ROWS", 1)


LOG = generate_history(seed=7, entries=150)


def listed(tables: object) -> dict[str, list[Row]]:
    assert isinstance(tables, dict)
    return {name: list(rows) for name, rows in tables.items() if name != snapshot_format.SECRETS}


@pytest.mark.system
@pytest.mark.many_cases
@settings(max_examples=15, suppress_health_check=[HealthCheck.function_scoped_fixture])
@everything(some.lists(some.tuples(some.integers(0, 40), some.integers(0, 40)), max_size=6))
def test_a_view_is_unchanged_by_later_commands(turns: list[tuple[int, int]]):
    machine, log = StateMachine(), iter(LOG)

    def go_on(entries: int) -> None:
        for _, entry in zip(range(entries), log, strict=False):
            machine.apply(*entry)

    for before, meanwhile in turns:
        go_on(before)
        there = {name: list(rows.values()) for name, rows in machine.state.tables.items()}
        frozen = snapshot_format.freeze_state(machine)
        assert frozen.copies is machine.state.copies
        go_on(meanwhile)
        assert listed(frozen.tables) == there
        frozen.release()
        machine.state.copies.apply_delayed_writes()
        check_copies(machine.state)


def test_a_second_concurrent_view_shows_the_current_state():
    cluster = given(add_work("w1"))
    first = snapshot_format.freeze_state(cluster.machine)
    cluster.apply_steps(add_work("w2"))
    second = snapshot_format.freeze_state(cluster.machine)
    cluster.apply_steps(add_work("w3"))
    assert [len(view.tables["work"]) for view in (first, second)] == [1, 2]
    second.release()
    cluster.apply_steps(add_work("w4"))
    assert len(first.tables["work"]) == 1
    first.release()
    cluster.apply_steps(add_work("w5"))
    check_copies(cluster.state)


def test_a_row_that_went_and_came_back_is_the_youngest_of_its_table():
    def again(cluster: StateMachineCluster) -> list[str]:
        cluster.apply_steps(CancelWork("w1"))
        cluster.advance_time(5_000)
        cluster.apply_steps(add_work("w1"))
        return list(cluster.state.work)

    retention = ChangeSetting("retention", settings_codec.encode(st.Retention(work_ms=1_000)))
    for held in (False, True):
        cluster = given(retention, add_work("w1"), add_work("w2"))
        frozen = snapshot_format.freeze_state(cluster.machine)
        if not held:
            frozen.release()
        assert again(cluster) == ["w2", "w1"]
        frozen.release()
        cluster.apply_steps(add_work("w3"))
        check_copies(cluster.state)


def test_copies_catch_up_incrementally_after_a_long_read(monkeypatch):
    monkeypatch.setattr(table_copies, "MAX_WRITES", 3)
    cluster = given(add_work("w0"))
    frozen = snapshot_format.freeze_state(cluster.machine)
    for n in range(1, 9):
        cluster.apply_steps(add_work(f"w{n}"))
    frozen.release()
    cluster.apply_steps(add_work("w9"))
    assert list(cluster.state.copies.tables["work"]) == ["w0", "w1", "w2", "w3"]
    assert len(snapshot_format.freeze_state(cluster.machine).tables["work"]) == 10


def test_loaded_rows_are_in_the_copies():
    cluster = given(add_work("w1"), add_work("w2"))
    fresh = State()
    fresh.load({name: rows.values() for name, rows in cluster.state.tables.items()})
    check_copies(fresh)


def test_a_table_that_was_short_when_the_copies_were_made_is_left_out_until_the_next_reading():
    cluster = given(add_work("w1"))
    snapshot_format.freeze_state(cluster.machine).release()
    cluster.apply_steps(join_node("a"))
    check_copies(cluster.state)
    assert "peers" not in cluster.state.copies.tables
    assert listed(snapshot_format.freeze_state(cluster.machine).tables)["peers"] == [*cluster.state.peers.values()]
