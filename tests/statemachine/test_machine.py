"""The state machine handles every command, in order, and identically on every replica."""

from __future__ import annotations

import msgspec
import pytest

from statemachine import machine
from statemachine.commands import Command, IdempotentCommand
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork, CancelWork
from statemachine.entries import decode_entry, encode_entry
from statemachine.errors import Code, Done, Halt, Refused, Rejected
from statemachine.machine import StateMachine
from statemachine.schema.work import WorkStatus
from tests.statemachine.invariants import check_indexes
from tests.support.state_machine import (
    StateMachineCluster,
    add_claimable_work,
    add_work,
    claim_work,
    complete_job,
    given,
    join_node,
    rows_digest,
)


def test_one_entry_answers_each_of_its_commands_in_order():
    cluster = StateMachineCluster()
    first, second, third = cluster.apply(add_claimable_work("w1"), CancelWork("w9"), claim_work("c1"))
    assert first == Done({"work": "w1", "status": "pending"})
    assert isinstance(second, Rejected)
    assert isinstance(third, Done)


def test_a_command_sees_what_the_one_before_it_in_the_entry_did():
    cluster = StateMachineCluster()
    cluster.apply(
        add_claimable_work("w1"),
        add_claimable_work("w2", depends_on=("w1",)),
        claim_work("c1", limit=9),
        CancelWork("w2"),
    )
    assert (cluster.status("w1"), cluster.status("w2")) == ("claimed", "cancelled")


def test_a_refused_command_in_the_middle_of_an_entry_leaves_its_neighbours_alone():
    alone, mixed = StateMachineCluster(), StateMachineCluster()
    alone.apply(add_claimable_work("w1"), add_claimable_work("w2"))
    mixed.apply(add_claimable_work("w1"), add_claimable_work("w1", priority=9), add_claimable_work("w2"))
    assert rows_digest(alone.state) == rows_digest(mixed.state)


def test_the_log_never_goes_backwards():
    cluster = given()
    entry = encode_entry(1, 0, [])
    for index in (cluster.index, cluster.index - 1, 0):
        with pytest.raises(Halt, match=rf"\b{index}\b"):
            cluster.machine.apply(index, 1, entry)


def test_the_index_may_skip_entries_that_are_not_the_machines():
    cluster = given()
    cluster.machine.apply(cluster.index + 10, 1, encode_entry(1, 0, []))
    assert cluster.machine.index == cluster.index + 10


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        (b"\xc1", "MessagePack"),
        (b"", "truncated"),
        (msgspec.msgpack.encode([99, 1, 0, []]), "99"),
        (msgspec.msgpack.encode([1, 1, 0, [{"kind": "moon.land"}]]), "moon.land"),
        (msgspec.msgpack.encode([1, 1, 0, [{"kind": "work.add", "work": "", "work_type": "a"}]]), "work"),
        (msgspec.msgpack.encode([1, 1, 0, [{"kind": "work.cancel", "work": ""}]]), "work"),
    ],
)
def test_an_entry_of_another_release_stops_the_node_rather_than_diverge(entry, words):
    cluster = given(add_work("w1"))
    before, chain = rows_digest(cluster.state), cluster.machine.chain
    with pytest.raises(Halt, match=rf"\b{cluster.index + 1}\b") as halted:
        cluster.machine.apply(cluster.index + 1, 1, entry)
    assert words in str(halted.value)
    assert (rows_digest(cluster.state), cluster.machine.chain) == (before, chain)


def test_a_transition_that_fails_unforeseen_is_dropped_whole_and_the_log_goes_on(monkeypatch):
    def torn(txn, cmd):
        txn.work.delete(cmd.work)
        return {}["no such key"]

    cluster = given(add_work("w1"), add_work("w2"))
    monkeypatch.setitem(machine.HANDLERS, CancelWork, torn)
    cluster.assert_refused(CancelWork("w1"), Code.INTERNAL, "CancelWork", "KeyError")
    assert cluster.machine.internal_errors == 1
    cluster.assert_refused(IdempotentCommand("r1", 10_000, CancelWork("w1")), Code.INTERNAL)
    monkeypatch.undo()
    assert cluster.apply_steps(CancelWork("w1")) == "cancelled"


def test_a_command_that_is_refused_late_leaves_no_row_no_event_and_no_number_behind(monkeypatch):
    def late(txn, cmd):
        machine.HANDLERS[AddWork](txn, add_work("w3"))
        txn.work.change("w1", reason="once")
        txn.work.change("w1", reason="twice")
        txn.work.delete("w2")
        raise Refused(Code.CONFLICT, "too late")

    cluster = given(add_work("w1"), add_work("w2"))
    before, events = rows_digest(cluster.state), list(cluster.state.events)
    monkeypatch.setitem(machine.HANDLERS, CancelWork, late)
    cluster.assert_refused(CancelWork("w1"), Code.CONFLICT, "too late")
    monkeypatch.undo()
    assert (rows_digest(cluster.state), list(cluster.state.events)) == (before, events)
    check_indexes(cluster.state)
    assert cluster.apply_steps(add_work("w3")) == {"work": "w3", "status": "pending"}
    assert cluster.state.work["w3"].seq == cluster.state.work["w2"].seq + 1


@pytest.mark.parametrize("error", [MemoryError, OSError])
def test_resource_exhaustion_is_not_turned_into_a_command_result(monkeypatch, error):
    def exhausted(txn, cmd):
        raise error

    cluster = given(add_work("w1"))
    monkeypatch.setitem(machine.HANDLERS, CancelWork, exhausted)
    with pytest.raises(error):
        cluster.apply(CancelWork("w1"))


def test_a_row_that_cannot_be_moved_does_not_hold_up_the_clock_for_all_the_others(monkeypatch):
    def picky(txn, row):
        if row.work == "poison":
            raise ValueError("cannot")
        real(txn, row)

    real = machine.DEADLINE_HANDLERS["work"]
    cluster = given(add_work("poison", ttl_ms=1_000), add_work("w1", ttl_ms=2_000))
    monkeypatch.setitem(machine.DEADLINE_HANDLERS, "work", picky)
    cluster.advance_time(4_000)
    assert (cluster.status("poison"), cluster.status("w1")) == ("pending", "expired")
    assert cluster.machine.internal_errors == 2
    monkeypatch.undo()
    cluster.advance_time(1_000)
    assert cluster.status("poison") == "expired"


def test_a_thousand_rows_move_at_once_and_the_rest_with_the_next_step(monkeypatch):
    monkeypatch.setattr(machine, "MAX_DEADLINES_PER_ENTRY", 10)
    cluster = given(*(add_work(f"w{n}", ttl_ms=500) for n in range(25)))
    expired = []
    for _ in range(4):
        cluster.advance_time(1_000)
        expired.append(cluster.state.index.work_by_status[WorkStatus.EXPIRED])
    assert expired == [10, 20, 25, 25]


def test_two_machines_with_one_log_have_one_chain_and_another_log_another():
    cluster = given(join_node("a"), add_work("w1"), claim_work("c1"), complete_job("w1"))
    twin = StateMachine()
    for index, term, entry in cluster.log:
        twin.apply(index, term, entry)
    assert twin.chain == cluster.machine.chain
    assert (twin.index, twin.term) == (cluster.index, cluster.term)
    decoded = StateMachine()
    for index, term, entry in cluster.log:
        decoded.apply(index, term, decode_entry(entry))
    assert decoded.chain == twin.chain
    other = StateMachine()
    for index, term, entry in cluster.log[:-1]:
        other.apply(index, term, entry)
    assert other.chain != twin.chain


@pytest.mark.parametrize("other", [CancelWork("w1"), ChangeSetting("nothing", "{}")], ids=["done", "another code"])
def test_the_chain_covers_what_became_of_a_command_that_changed_nothing(other: Command):
    left, right = given(add_work("w1"), CancelWork("w1")), given(add_work("w1"), CancelWork("w1"))
    left.apply(CancelWork("w8"))
    right.apply(other)
    assert rows_digest(left.state) == rows_digest(right.state)
    assert left.machine.chain != right.machine.chain


def test_the_wording_of_a_rejection_does_not_affect_the_chain():
    left, right = given(add_work("w1")), given(add_work("w1"))
    left.when(CancelWork("w8"))
    right.when(CancelWork("w9"))
    assert left.last != right.last
    assert left.machine.chain == right.machine.chain
