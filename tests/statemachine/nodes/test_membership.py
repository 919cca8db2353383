"""Nodes: membership is explicit, and liveness follows one table of timeouts on the replicated clock."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.cluster.reliability import describe_node_status
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainPeer, RecordHeartbeats, RemovePeer, ReportPeerConnection, VouchForPeer
from statemachine.errors import Code
from statemachine.feature_levels import CLONE_REJECTION, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.jobs import Actual, Desired
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Limits, Retention
from statemachine.types import Beat, MachineLoad, VoterInfo
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    add_work,
    assign_work,
    build_peer_facts,
    change_setting,
    claim_work,
    complete_job,
    digest_of,
    fail_job,
    games_file,
    given,
    join_node,
    send_heartbeats,
    start_job,
)


def test_a_node_joins_with_its_facts_and_is_alive():
    cluster = given(replace(join_node("a", slots=8), at_ms=1_700_000_000_000))
    row = cluster.state.peers["a"]
    assert (row.status, row.facts.cpu_slots, row.joined_at_ms, row.heard_at_ms) == ("alive", 8, 1_000, 1_000)
    assert row.wall_joined_at_ms == 1_700_000_000_000
    assert cluster.last.value == {"incarnation": 1, "clock_ms": 1_000}
    assert cluster.events("PeerJoined") == ["a"]


def test_the_load_of_a_machine_stays_until_it_tells_another():
    cluster = given(
        join_node("a"), RecordHeartbeats((Beat("a", 1, load=MachineLoad(40, 2**30)),)), send_heartbeats("a")
    )
    assert cluster.state.peers["a"].load == MachineLoad(40, 2**30)


def test_the_disk_use_of_a_machine_stays_until_it_reports_another():
    cluster = given(join_node("a"), RecordHeartbeats((Beat("a", 1, disk_percent=34),)), send_heartbeats("a"))
    assert cluster.state.peers["a"].disk_percent == 34


def test_program_reports_are_kept_until_replaced_or_the_node_restarts():
    def told(**programs):
        return RecordHeartbeats((Beat("a", 1, programs=programs),))

    cluster = given(join_node("a"), join_node("b"), told(play="its tree is missing", ready=""), send_heartbeats("a"))
    assert cluster.state.peers["a"].lacking == {"play": "its tree is missing"}
    assert cluster.state.index.lacking == {"play": {"a"}}
    cluster.when(RecordHeartbeats((Beat("b", 1, programs={"play": "here too"}),)))
    assert cluster.state.index.lacking == {"play": {"a", "b"}}
    assert cluster.when(told()).state.index.lacking == {"play": {"b"}}
    assert not cluster.when(join_node("b", incarnation=2)).state.index.lacking


def test_joining_again_is_no_second_join():
    cluster = given(join_node("a")).advance_time(5_000).when(join_node("a", slots=2))
    row = cluster.state.peers["a"]
    assert (row.joined_at_ms, row.heard_at_ms, row.facts.cpu_slots) == (1_000, 6_000, 2)
    assert cluster.events("PeerJoined") == ["a"]


def test_a_newer_process_of_a_node_takes_over_and_the_older_one_must_stop():
    cluster = given(join_node("a"), join_node("a", incarnation=2))
    assert cluster.events("PeerJoined") == ["a", "a"]
    cluster.assert_refused(join_node("a", incarnation=1), Code.STALE_INCARNATION, "'a'", 1)


def test_a_restarted_node_process_adopts_its_jobs():
    cluster = given(
        join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"), join_node("a", incarnation=2)
    )
    assert cluster.status("w1") == "running"
    assert cluster.state.index.live_jobs_of("a") == ["w1.1"]


def test_a_rebooted_machine_has_lost_its_jobs_at_once_and_nobody_is_to_blame():
    cluster = given(
        join_node("a"), add_work("w1"), add_work("w2"), assign_work("w1", "a"), start_job("w1"), assign_work("w2", "a")
    )
    # A new boot ID is refused as a clone until the node is suspect.
    cluster.advance_time(46_000)
    assert (cluster.status("w1"), cluster.status("w2")) == ("running", "claimed")
    cluster.apply_steps(join_node("a", incarnation=2, boot="boot2"))
    assert (cluster.status("w1"), cluster.status("w2")) == ("pending", "pending")
    assert cluster.state.jobs["w1.1"].actual == "lost"
    assert cluster.state.work["w1"].attempts == 0
    assert count_recorded_failures(cluster.state.peers["a"]) == 0
    cluster.apply_steps(assign_work("w1", "a"))


def test_two_machines_with_one_name_do_not_throw_each_other_out():
    cluster = given(join_node("a"))
    other = join_node("a", incarnation=9, boot="other", address="http://elsewhere:8770")
    cluster.assert_refused(other, Code.CONFLICT, "'a'", "http://a:8770", "--node-id")
    cluster.advance_time(46_000).apply_steps(other)


def test_the_number_of_peers_is_bounded():
    cluster = given(change_setting("limits", Limits(peers=1)), join_node("a"))
    cluster.assert_refused(join_node("b"), Code.LIMIT, 1)
    cluster.apply_steps(join_node("a", incarnation=2))


# --- heartbeats -------------------------------------------------------------------------------------


def test_heartbeats_keep_a_peer_alive_and_may_bring_new_facts():
    cluster = given(join_node("a")).advance_time(600_000, beating=("a",))
    assert cluster.state.peers["a"].status is PeerStatus.ALIVE
    cluster.apply_steps(RecordHeartbeats((Beat("a", 1, facts=build_peer_facts(slots=9)),)))
    assert cluster.state.peers["a"].facts.cpu_slots == 9
    cluster.apply_steps(send_heartbeats("a"))
    assert cluster.state.peers["a"].facts.cpu_slots == 9


def test_the_response_lists_heartbeats_of_unknown_or_replaced_nodes():
    cluster = given(join_node("a", incarnation=3), join_node("b"))
    answer = cluster.apply_steps(RecordHeartbeats((Beat("a", 2), Beat("b", 1), Beat("c", 1))))
    assert answer == {"a": "stale_incarnation", "c": "not_found"}


def test_a_silent_peer_is_suspected_then_dead_then_forgotten():
    cluster = given(change_setting("retention", Retention(dead_peer_ms=300_000)), join_node("a"))
    seen = []
    for ms in (44_000, 2_000, 132_000, 2_000, 118_000):
        cluster.advance_time(ms)
        seen.append(cluster.state.peers["a"].status)
    assert seen == ["alive", "suspect", "suspect", "dead", "dead"]
    cluster.advance_time(2_000)
    assert cluster.state.peers == {}
    assert cluster.events()[2:] == ["PeerJoined", "PeerSuspected", "PeerDied", "PeerRemoved"]
    assert list(cluster.state.index.peers_by_status.values()) == [0, 0, 0]


@pytest.mark.parametrize("silence", [60_000, 200_000])
def test_a_heartbeat_brings_a_suspect_or_a_dead_peer_back(silence):
    cluster = given(join_node("a")).advance_time(silence).when(send_heartbeats("a"))
    assert cluster.state.peers["a"].status is PeerStatus.ALIVE
    assert cluster.events("PeerRecovered") == ["a"]


def test_a_busy_node_whose_heartbeats_stop_keeps_its_work_until_the_lease_is_over():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1")).advance_time(200_000)
    assert cluster.state.peers["a"].status is PeerStatus.DEAD
    assert cluster.status("w1") == "running"
    cluster.apply_steps(complete_job("w1"))
    assert cluster.status("w1") == "completed"


def test_a_dead_peers_jobs_are_lost_when_their_leases_lapse():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1")).advance_time(302_000)
    assert cluster.status("w1") == "pending"
    assert cluster.state.jobs["w1.1"].actual is Actual.LOST


# --- vouching ---------------------------------------------------------------------------------------


def test_a_vouched_suspect_is_not_dead_but_its_leases_still_lapse():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1")).advance_time(100_000)
    for _ in range(3):
        assert cluster.apply_steps(VouchForPeer("a", 1, "b")) is True
        cluster.advance_time(100_000)
    assert cluster.state.peers["a"].status is PeerStatus.SUSPECT
    assert cluster.status("w1") == "pending"
    cluster.advance_time(82_000)
    assert cluster.state.peers["a"].status is PeerStatus.DEAD


def test_only_a_suspect_of_this_incarnation_is_vouched_for():
    cluster = given(join_node("a", incarnation=2))
    assert cluster.apply_steps(VouchForPeer("a", 2, "b")) is False
    cluster.assert_refused(VouchForPeer("a", 1, "b"), Code.STALE_INCARNATION, "'a'", "2", "1")
    cluster.assert_refused(VouchForPeer("z", 1, "b"), Code.NOT_FOUND, "'z'")


# --- draining ---------------------------------------------------------------------------------------


def test_draining_takes_a_peer_out_of_placement_and_back_in():
    cluster = given(join_node("a"), DrainPeer("a", True, "new kernel"), DrainPeer("a", True, "new kernel"))
    assert cluster.state.peers["a"].drain_reason == "new kernel"
    cluster.apply_steps(DrainPeer("a", False))
    row = cluster.state.peers["a"]
    assert (row.draining, row.drain_reason, row.drain_deadline_ms) == (False, "", 0)
    assert cluster.events()[2:] == ["PeerDrained", "PeerUndrained"]
    cluster.assert_refused(DrainPeer("z", True), Code.NOT_FOUND, "'z'")


def test_jobs_of_a_draining_peer_run_on_until_the_deadline_and_are_told_to_stop_then():
    cluster = given(join_node("a"), add_work("w1"), add_work("w2"), assign_work("w1", "a"), assign_work("w2", "a"))
    cluster.apply_steps(StopJob("w2.1", 2, "preempted"), DrainPeer("a", True, "move", deadline_ms=10_000))
    cluster.advance_time(9_000, beating=("a",))
    assert cluster.job("w1").desired is Desired.RUN
    cluster.advance_time(1_000, beating=("a",))
    assert cluster.job("w1").desired == Desired.STOP
    assert cluster.job("w1").reason
    assert cluster.job("w2").reason == "preempted"
    assert cluster.state.peers["a"].drain_deadline_ms == 0
    assert cluster.state.peers["a"].draining


def test_a_drain_deadline_comes_before_a_silence():
    cluster = given(join_node("a"), DrainPeer("a", True, deadline_ms=45_000)).advance_time(45_000)
    assert cluster.state.peers["a"].drain_deadline_ms == 0
    cluster.advance_time(1_000)
    assert cluster.state.peers["a"].status is PeerStatus.SUSPECT


# --- removing ---------------------------------------------------------------------------------------


def test_a_peer_that_takes_work_is_not_removed():
    given(join_node("a")).assert_refused(RemovePeer("a"), Code.ILLEGAL_TRANSITION, "'a'", "alive")
    given().assert_refused(RemovePeer("z"), Code.NOT_FOUND, "'z'")


def test_a_dead_voter_is_not_removed_while_it_counts():
    cluster = given(
        join_node("a"), ConfigureVoters((VoterInfo("a", "a:8771", "http://a:8770", "l1"),), "r1")
    ).advance_time(182_000)
    cluster.assert_refused(RemovePeer("a"), Code.ILLEGAL_TRANSITION, "cluster voters remove a")
    cluster.apply_steps(ConfigureVoters((VoterInfo("b", "b:8771", "http://b:8770", "l2"),), "r2"), RemovePeer("a"))
    assert not cluster.state.peers


def test_a_drained_node_that_still_runs_is_not_removed_because_it_would_join_again_undrained():
    cluster = given(join_node("a")).when(DrainPeer("a", True))
    cluster.assert_refused(RemovePeer("a"), Code.ILLEGAL_TRANSITION, "'a'")


def test_a_removed_peer_leaves_no_jobs_and_no_files_behind():
    cluster = given(
        join_node("a"), join_node("b"), add_work("w1"), add_work("w2"), assign_work("w1", "a"), assign_work("w2", "a")
    )
    cluster.apply_steps(complete_job("w1", outputs=(games_file("x", 1), games_file("y", 1))))
    cluster.apply_steps(AddHolder(digest_of("x"), "b"), RegisterArtifact(digest_of("z"), 1, "games", "", "b"))
    cluster.apply_steps(DrainPeer("a", True))
    cluster.advance_time(50_000, beating=("b",))
    cluster.apply_steps(RemovePeer("a", "sold"))
    assert list(cluster.state.peers) == ["b"]
    assert cluster.status("w2") == "pending"
    assert cluster.state.jobs["w2.1"].actual is Actual.LOST
    assert cluster.state.artifacts[digest_of("x")].holders == ("b",)
    assert cluster.state.artifacts[digest_of("y")].holders == ()
    assert cluster.state.artifacts[digest_of("z")].holders == ("b",)
    assert cluster.events("PeerRemoved") == ["a"]


def test_a_dead_peer_is_removed_without_a_drain_and_may_join_again():
    cluster = given(join_node("a")).advance_time(182_000).when(RemovePeer("a"))
    assert cluster.apply_steps(send_heartbeats("a")) == {}
    cluster.apply_steps(join_node("a"))
    assert cluster.state.peers["a"].status is PeerStatus.ALIVE


def test_a_failure_of_a_worker_that_is_no_peer_blames_nobody():
    cluster = given(add_work("w1"), claim_work("c1", "stranger"), fail_job("w1"))
    assert cluster.state.peers == {}


@pytest.mark.parametrize(("level", "refused"), [(CLONE_REJECTION - 1, False), (SUPPORTED_FEATURE_LEVEL, True)])
def test_a_clone_with_the_same_address_cannot_evict_a_live_node(level, refused):
    cluster = given(join_node("a"), add_work("w"), assign_work("w", "a"), level=level).advance_time(40_000)
    cluster.when(join_node("a", incarnation=2, boot="clone"))
    assert (cluster.state.peers["a"].boot_id == "boot1") == refused
    assert bool(cluster.state.index.live_jobs_of("a")) == refused


def test_a_restart_joins_at_once_and_a_reboot_once_the_old_process_is_suspect():
    cluster = given(join_node("a"), join_node("a", incarnation=2))
    rebooted = join_node("a", incarnation=3, boot="boot2")
    cluster.assert_refused(rebooted, Code.CONFLICT)
    cluster.advance_time(cluster.state.timing.suspect_after_ms).apply_steps(rebooted)


def test_a_rebooted_ssh_host_joins_at_once():
    before, after = (replace(join_node("h", incarnation=n, boot=f"boot{n}"), role="ssh") for n in (1, 2))
    assert given(before, after).state.peers["h"].boot_id == "boot2"


def test_a_join_ends_a_disconnection_and_outdates_its_report() -> None:
    report = ReportPeerConnection("a", 1, disconnected=True)
    cluster = given(join_node("a"), report)
    cluster.advance_time(20_000, beating=["a"])
    assert describe_node_status(cluster.state.peers["a"]) == "disconnected"
    cluster.when(add_work("w")).assert_placement_refused(assign_work("w", "a"), "peer_disconnected")
    cluster.apply_steps(join_node("a", incarnation=2))
    cluster.assert_refused(report, Code.STALE_INCARNATION, "'a'")
    assert not cluster.state.peers["a"].disconnected
