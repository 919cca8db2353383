"""Events: a ring buffer with consecutive sequence numbers."""

from __future__ import annotations

import pytest

from statemachine.commands.cluster import RecordAuditEvent
from statemachine.commands.work import CancelWork
from statemachine.feature_levels import BASE_LEVEL, EVENT_DETAILS, SUPPORTED_FEATURE_LEVEL
from statemachine.queries import ELECTED, events_after, newest_events
from statemachine.settings import Limits, Retention
from tests.support.state_machine import (
    add_claimable_work,
    change_setting,
    claim_work,
    complete_job,
    fail_job,
    given,
    join_node,
)


def numbers(cluster) -> list[int]:
    return [e.seq for e in cluster.state.events.values()]


def test_an_event_says_when_where_and_what():
    cluster = given(add_claimable_work("w1", config="hex8_3p"))
    (event,) = events_after(cluster.state, 1)
    assert (event.seq, event.index, event.at_ms, event.kind, event.key) == (2, cluster.index, 1_000, "WorkQueued", "w1")
    assert event.detail == {"type": "selfplay", "config": "hex8_3p"}


def test_empty_fields_are_omitted():
    cluster = given(add_claimable_work("w1", config=""))
    assert cluster.state.events["2"].detail == {"type": "selfplay"}


def test_a_refused_command_leaves_no_event():
    cluster = given(add_claimable_work("w1"))
    before = numbers(cluster)
    cluster.apply(CancelWork("w9"))
    assert numbers(cluster) == before


def test_only_the_newest_events_are_kept():
    cluster = given(change_setting("limits", Limits(events=3)), *(add_claimable_work(f"w{n}") for n in range(5)))
    assert numbers(cluster) == [5, 6, 7]
    assert [e.key for e in events_after(cluster.state, 0)] == ["w2", "w3", "w4"]


def test_a_smaller_ring_drops_what_is_too_many_at_the_next_event():
    cluster = given(*(add_claimable_work(f"w{n}") for n in range(9)), change_setting("limits", Limits(events=2)))
    cluster.apply_steps(add_claimable_work("last"))
    assert numbers(cluster) == [11, 12]


def test_a_ring_smaller_than_one_commands_events_keeps_the_newest():
    cluster = given(
        change_setting("limits", Limits(events=1)),
        add_claimable_work("w1"),
        add_claimable_work("w2"),
        claim_work("c1", limit=2),
    )
    assert [e.key for e in cluster.state.events.values()] == ["w2"]


def test_a_reader_resumes_after_the_last_number_it_saw():
    cluster = given(*(add_claimable_work(f"w{n}") for n in range(6)))
    assert [e.seq for e in events_after(cluster.state, 2)] == [3, 4, 5, 6, 7]
    assert [e.seq for e in events_after(cluster.state, 2, limit=2)] == [3, 4]
    assert events_after(cluster.state, 7) == []
    assert events_after(cluster.state, 99) == []


def test_the_newest_events_are_found_without_the_others():
    cluster = given(change_setting("limits", Limits(events=4)), *(add_claimable_work(f"w{n}") for n in range(6)))
    cluster.apply_steps(RecordAuditEvent(by="b", act=ELECTED, target="7"))
    assert [e.kind for e in newest_events(cluster.state)] == ["LeaderElected", "WorkQueued", "WorkQueued", "WorkQueued"]
    assert next(newest_events(cluster.copy_via_snapshot().state)).key == "b"


def test_a_change_of_leader_is_an_event_of_its_own():
    cluster = given(
        RecordAuditEvent(by="b", act=ELECTED, target="7"), RecordAuditEvent(by="alice", act="shutdown", target="b")
    )
    assert [(e.kind, e.key, e.detail) for e in events_after(cluster.state, 1)] == [
        ("LeaderElected", "b", {"term": "7"}),
        ("OperatorActed", "alice", {"act": "shutdown", "target": "b"}),
    ]


def test_events_of_work_tell_its_type_and_config_for_as_long_as_they_are_kept():
    about = {"type": "selfplay", "config": "hex8_3p"}
    cluster = given(change_setting("retention", Retention(work_ms=1_000)))
    cluster.apply_steps(add_claimable_work("w1", config="hex8_3p", max_attempts=1), claim_work("c1"), fail_job("w1"))
    cluster.apply_steps(add_claimable_work("w2", config="hex8_3p", ttl_ms=1_000))
    cluster.advance_time(9_000)
    assert not cluster.state.work
    of_work = [e for e in cluster.state.events.values() if e.kind.startswith(("Work", "Job"))]
    assert {e.kind for e in of_work} >= {"WorkQueued", "WorkClaimed", "JobFailed", "WorkFailed", "WorkExpired"}
    assert [e for e in of_work if not about.items() <= e.detail.items()] == []


@pytest.mark.parametrize("level", [BASE_LEVEL, EVENT_DETAILS - 1, SUPPORTED_FEATURE_LEVEL])
def test_since_level_3_events_tell_the_games_that_were_played_and_the_gpus_that_joined(level):
    cluster = given(
        join_node("a", gpus=2),
        add_claimable_work("w1"),
        claim_work("c1"),
        complete_job("w1"),
        level=level,
    )
    told = {e.kind: e.detail for e in cluster.state.events.values()}
    assert ("games" in told["WorkCompleted"]) is ("gpus" in told["PeerJoined"]) is (level >= EVENT_DETAILS)
    assert level < EVENT_DETAILS or (told["WorkCompleted"]["games"], told["PeerJoined"]["gpus"]) == ("10", "2x L4")
