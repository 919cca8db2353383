"""Interpreting a replica's status."""

from __future__ import annotations

from dataclasses import replace

from statemachine.replica import STALE_VIEW_MS, VoterConfiguration, explain_no_leader
from statemachine.types import VoterInfo
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import integers_in


def test_a_read_only_or_lagging_replica_marks_its_node_unschedulable() -> None:
    status = MemoryReplica().status()
    assert status.unschedulable_reason == ""
    late = replace(status, contact_age_ms=STALE_VIEW_MS + 1)
    assert late.unschedulable_reason
    assert replace(late, contact_age_ms=2 * STALE_VIEW_MS).unschedulable_reason == late.unschedulable_reason
    behind = replace(late, read_only="reason for read-only")
    assert behind.unschedulable_reason == behind.read_only
    assert replace(behind, halted="reason for halt").unschedulable_reason == "reason for halt"


def test_a_state_may_be_stale_without_recent_contact_with_a_leader() -> None:
    status = MemoryReplica().status()
    assert not status.may_be_stale
    assert replace(status, leader_id=None).may_be_stale
    assert replace(status, contact_age_ms=STALE_VIEW_MS + 1).may_be_stale


def test_a_follower_does_not_vote_and_every_other_role_does() -> None:
    status = MemoryReplica().status()
    assert [replace(status, role=role).votes for role in ("leader", "voter", "candidate", "follower")] == [
        True,
        True,
        True,
        False,
    ]


def test_a_configuration_knows_its_voters_and_their_majority() -> None:
    voters = tuple(VoterInfo(name, f"{name}:1") for name in "abcd")
    configuration = VoterConfiguration(7, voters)
    assert (configuration.names, configuration.quorum) == (("a", "b", "c", "d"), 3)
    assert (configuration.find_voter("b"), configuration.find_voter("x")) == (voters[1], None)


def test_why_there_is_no_leader_names_the_voters_that_are_silent():
    voters = ["v-a", "v-b", "v-c"]
    lost, electing = explain_no_leader(voters, {"v-a"}), explain_no_leader(voters, {"v-a", "v-b"})
    assert ([voter for voter in voters if voter in lost], integers_in(lost)) == (["v-b", "v-c"], [2, 3])
    assert [voter for voter in voters if voter in electing] == ["v-a", "v-b"]
