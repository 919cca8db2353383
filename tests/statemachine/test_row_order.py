"""Replicas stay identical whatever a refused command or a snapshot does to the order of their rows."""

from __future__ import annotations

import pytest

from statemachine import table_copies
from statemachine.commands.artifacts import AddGames, RegisterArtifact, RemoveArtifacts
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.entries import decode_entry
from statemachine.errors import Code, Refused
from statemachine.feature_levels import SORTED_HOLDER_REMOVAL, SUPPORTED_FEATURE_LEVEL
from statemachine.machine import HANDLERS, StateMachine
from statemachine.txn import Txn
from tests.support.histories import generate_history
from tests.support.snapshots import restore_from_snapshot
from tests.support.state_machine import CONFIG, StateMachineCluster, digest_of, given, join_node

FIRST, SECOND, MODEL = map(digest_of, ("first", "second", "model"))
#: Tables whose row order means nothing. The order of the others is the order in which their rows were created.
UNORDERED_TABLES = ("artifacts", "peers", "tokens", "settings", "requests", "models", "totals", "plans", "prices")


@pytest.fixture(autouse=True)
def _every_table_is_large(monkeypatch):
    monkeypatch.setattr(table_copies, "LARGE_TABLE_ROWS", 1)


def cluster_with_files(level: int) -> StateMachineCluster:
    games = (AddGames(digest, 1, CONFIG, "pod", 1) for digest in (FIRST, SECOND))
    model = RegisterArtifact(MODEL, 1, "model", CONFIG, "a")
    return given(join_node("a"), join_node("pod"), *games, model, level=level)


def row_order(machine: StateMachine) -> dict[str, list[str]]:
    return {name: list(rows) for name, rows in machine.state.tables.items()}


def reverse_unordered_tables(machine: StateMachine) -> None:
    for name in UNORDERED_TABLES:
        table = machine.state.tables[name]
        for key in reversed(list(table)):
            table[key] = table.pop(key)


@pytest.mark.parametrize("level", [SORTED_HOLDER_REMOVAL - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_snapshot_after_a_refused_removal_gives_an_identical_replica(level):
    cluster = cluster_with_files(level)
    restore_from_snapshot(cluster.machine)  # The first snapshot creates the copies of the tables.
    cluster.when(RemoveArtifacts("a test", (FIRST, MODEL)))
    assert cluster.last.code is Code.CONFLICT
    twin = cluster.copy_via_snapshot()
    assert row_order(twin.machine) == row_order(cluster.machine)
    for replica in (cluster, twin):
        replica.apply_steps(LeavePeer("pod", 1), RemovePeer("pod"))
    assert twin.machine.chain == cluster.machine.chain


def test_the_removal_of_a_node_does_not_depend_on_the_order_of_its_files():
    cluster = cluster_with_files(SUPPORTED_FEATURE_LEVEL)
    twin = cluster.copy_via_snapshot()
    reverse_unordered_tables(twin.machine)
    for replica in (cluster, twin):
        replica.apply_steps(LeavePeer("pod", 1), RemovePeer("pod"))
    assert twin.machine.chain == cluster.machine.chain
    assert cluster.state.artifacts[FIRST].holders == ()


@pytest.fixture(scope="module")
def log():
    return generate_history(seed=3, entries=500)


@pytest.mark.system
@pytest.mark.many_cases
def test_no_transition_depends_on_the_order_of_unordered_rows(log):
    machine, twin = StateMachine(), StateMachine()
    for entry in log:
        reverse_unordered_tables(twin)
        machine.apply(*entry)
        twin.apply(*entry)
        assert twin.chain == machine.chain, decode_entry(entry[2]).commands
    assert machine.state.cluster.feature_level == SUPPORTED_FEATURE_LEVEL


@pytest.mark.system
@pytest.mark.many_cases
def test_snapshots_have_the_live_row_order_although_commands_are_refused_after_their_last_write(log):
    machine = StateMachine()

    def run_and_refuse(txn: Txn, command) -> None:
        HANDLERS[type(command)](txn, command)
        for digest in list(txn.artifacts.rows)[:2]:
            txn.artifacts.delete(digest)
        raise Refused(Code.CONFLICT, "refused after its last write")

    for index, term, entry in log:
        for command in decode_entry(entry).commands:
            machine._run_transaction(run_and_refuse, command)
        machine.apply(index, term, entry)
        if index % 25 == 0:
            assert row_order(restore_from_snapshot(machine)) == row_order(machine)
