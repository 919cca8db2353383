"""Rows share their values, and a node that installs a snapshot needs the memory of one state."""

from __future__ import annotations

import gc
import io
import weakref

import msgspec
import pytest

from statemachine import shared_values, snapshot_format
from statemachine.commands.work import CancelWork
from statemachine.machine import StateMachine
from statemachine.query_inputs import InputRecorder
from statemachine.state import State
from tests.support.expiring_details import build_cluster_with_expired_details
from tests.support.extensions import ALL_POLICIES, collect_all_alerts
from tests.support.state_machine import add_work, define_game_config, given, join_node


def install_snapshot(source: StateMachine, previous: State | None) -> State:
    frozen, file = snapshot_format.freeze_state(source), io.BytesIO()
    snapshot_format.write(frozen, snapshot_format.build_header(frozen, "cluster", ()), file)
    file.seek(0)
    state = snapshot_format.read_snapshot_stream(file, previous)[1].state
    assert msgspec.msgpack.encode(state.tables) == msgspec.msgpack.encode(source.state.tables)
    return state


def test_only_identical_rows_are_taken_from_the_previous_state():
    shared = add_work("same"), add_work("changed")
    previous = given(*shared, add_work("reordered", params={"a": "1", "b": "2"}), add_work("gone")).state
    leader = given(*shared, add_work("reordered", params={"b": "2", "a": "1"}), CancelWork("changed"), add_work("new"))
    state = install_snapshot(leader.machine, previous)
    assert [name for name, item in state.work.items() if item is previous.work.get(name)] == ["same"]


def test_interleaved_tables_keep_their_order_and_share_their_digests(monkeypatch):
    monkeypatch.setattr(snapshot_format, "FRAME_ROWS", 1)
    state = install_snapshot(build_cluster_with_expired_details().machine, None)
    digest = state.gauntlets["gate"].spec.candidate
    assert digest is state.models[digest].digest is state.derivations[digest].digest


@pytest.mark.parametrize(("max_values", "is_shared"), [(1_000, True), (0, False)])
def test_written_rows_share_recent_values(monkeypatch, max_values, is_shared):
    monkeypatch.setattr(shared_values, "MAX_RECENT_VALUES", max_values)
    first, second = build_cluster_with_expired_details().state.matches.values()
    assert (first.result.a is second.result.a) is is_shared


def test_a_retired_state_is_freed_without_a_collection_although_controllers_have_read_it():
    cluster, recorder = given(join_node("a", gpus=1), add_work("w"), define_game_config()), InputRecorder()
    gc.freeze()
    try:
        queries = [collect_all_alerts, *(policy for policy, _ in ALL_POLICIES.values())]
        inputs = [recorder.run_query(query, cluster.state)[1] for query in queries]
        for query in queries:
            query(cluster.state)
        references = weakref.ref(cluster.state), weakref.ref(cluster.state.index)
        cluster.machine.retire()
        cluster.machine = StateMachine()
        gc.collect()  # Frees the queries' own garbage, but nothing that was frozen.
        assert [reference() for reference in references] == [None, None]
    finally:
        gc.unfreeze()
    assert all(read.have_changed(None) and read.have_changed(cluster.state) for read in inputs)
