from __future__ import annotations

import asyncio
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.replication.server import ReplicationApp
from statemachine.errors import Done
from statemachine.replica import Consistency, NoLeader, OutcomeUnknown, ReadOnly, Stale, caller_authorization
from statemachine.types import Beat
from tests.support.fake_voters import FakeVoterGroup
from tests.support.follower_replica import (
    DEADLINE_S,
    build_follower_config,
    encode_add_work,
    run_follower,
    wait_until_caught_up,
    wait_within_deadline,
)
from tests.support.messages import build_mention_pattern, mentions


async def test_proposal_result_is_immediately_readable(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        proposed = await replica.propose([encode_add_work("mine"), encode_add_work("mine-too")])
        assert all(isinstance(r, Done) for r in proposed.results)
        assert (await replica.read(lambda s: "mine" in s.work)).value
        assert replica.status().applied >= proposed.index


async def test_a_proposal_goes_to_the_leader_first_and_to_the_others_when_it_is_away(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        await replica.propose([encode_add_work("w1")])
        cluster.net.take_down("a")
        await replica.propose([encode_add_work("w2")])
    hosts = [r.url.host for r in cluster.net.requests if r.url.path == "/propose"]
    assert hosts[:2] == ["a", "a"]
    assert hosts[2] in ("b", "c")


async def test_only_an_answer_that_was_lost_is_an_unknown_outcome(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        cluster.net.deaf.add("a")
        with pytest.raises(OutcomeUnknown):
            await replica.propose([encode_add_work("w1")])
        cluster.net.deaf.clear()
        cluster.net.take_down(*cluster.urls)
        with pytest.raises(NoLeader):
            await replica.propose([encode_add_work("w2")], timeout_s=0.3)
        assert "w2" not in cluster.leader.machine.state.work


async def test_no_leader_is_waited_for_within_the_timeout(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        cluster.leader.proposal_error = NoLeader("an election is on")
        task = asyncio.create_task(replica.propose([encode_add_work("w1")]))
        await wait_within_deadline(lambda: sum(r.url.path == "/propose" for r in cluster.net.requests) >= 3)
        cluster.leader.proposal_error = None
        assert (await task).index == cluster.leader.machine.index
        cluster.leader.proposal_error = NoLeader("an election is on")
        with pytest.raises(NoLeader, match="an election is on"):
            await replica.propose([encode_add_work("w2")], timeout_s=0.2)


async def test_follower_needs_an_authorized_token_to_follow_or_propose(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path, token="right")
    async with run_follower(cluster, tmp_path / "f1", token="wrong") as replica:
        await wait_within_deadline(lambda: mentions(replica.last_error, 401))
        with pytest.raises(ReadOnly, match=build_mention_pattern(401)):
            await replica.propose([encode_add_work("w1")])
        assert replica.status().halted is None
    async with run_follower(cluster, tmp_path / "f2", token="right") as replica:
        await wait_until_caught_up(replica, cluster)
        assert (await replica.propose([encode_add_work("w1")])).index == cluster.leader.machine.index


async def test_forwarded_requests_use_the_callers_token(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path, token="right")
    async with run_follower(cluster, tmp_path / "f", token="right") as replica:
        await wait_until_caught_up(replica, cluster)
        caller_authorization.set("Bearer nobody")
        with pytest.raises(ReadOnly, match=build_mention_pattern(401)):
            await replica.propose([encode_add_work("w1")])
        caller_authorization.set("")
        assert (await replica.propose([encode_add_work("w1")])).index == cluster.leader.machine.index


async def test_a_linearizable_read_waits_for_a_barrier_through_the_log(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        before = cluster.leader.machine.index
        cluster.leader.commit([encode_add_work("w1")])
        read = await replica.read(lambda s: "w1" in s.work, consistency=Consistency.LINEARIZABLE)
        assert read.value
        assert read.index >= before + 2
        cluster.net.take_down(*cluster.urls)
        with pytest.raises(NoLeader):
            await replica.read(lambda s: None, consistency=Consistency.LINEARIZABLE)


async def test_a_view_that_is_not_there_yet_is_waited_for_and_then_refused(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        next_index = cluster.leader.machine.index + 1
        task = asyncio.create_task(replica.read(lambda s: len(s.work), at_least=next_index, wait_s=DEADLINE_S))
        cluster.leader.commit([encode_add_work("w2")])
        assert (await task).value == 2
        with pytest.raises(Stale, match=build_mention_pattern(99)):
            await replica.read(lambda s: None, at_least=99, wait_s=0.01)


async def test_a_follower_feeds_another_follower(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f1") as first, cluster.http() as http:
        await wait_until_caught_up(first, cluster)
        cluster.net.add("f1", ReplicationApp(first, keepalive_interval_s=0.05))
        second_config = replace(
            build_follower_config(cluster, tmp_path / "f2"), node_id="f2", voters={"f1": "http://f1:8770"}
        )
        second = await FollowerReplica.start(second_config, http)
        try:
            await wait_until_caught_up(second, cluster)
            cluster.leader.commit([encode_add_work("w2")])
            await wait_until_caught_up(second, cluster)
            assert second.status().contact_age_ms >= 0
            assert second.status().leader_id == "a"
        finally:
            await second.stop()


async def test_heartbeats_reach_any_voter_and_return_the_index(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        cluster.net.take_down(replica.voters.current_voter)
        start_index = cluster.leader.machine.index
        index = await replica.record(Beat("f1", 7))
        assert index == start_index + 1
        assert [b.incarnation for v in cluster.voters.values() for b in v.beats] == [7]
        cluster.net.take_down(*cluster.urls)
        with pytest.raises(NoLeader):
            await replica.record(Beat("f1", 7), timeout_s=0.2)


async def test_leadership_can_be_handed_over_from_a_follower(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        assert await replica.transfer_leadership("b") == "b"
        with pytest.raises(NoLeader, match="zz"):
            await replica.transfer_leadership("zz")


async def test_its_methods_may_be_awaited_on_another_loop(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        seen: list[object] = []

        def elsewhere() -> None:
            async def use() -> None:
                seen.append((await replica.propose([encode_add_work("w1")])).index)
                seen.append((await replica.read(lambda s: "w1" in s.work)).value)

            asyncio.run(use())

        thread = threading.Thread(target=elsewhere)
        thread.start()
        await wait_within_deadline(lambda: not thread.is_alive())
        assert seen == [cluster.leader.machine.index, True]


async def test_a_restarted_follower_is_replaying_until_a_voter_has_caught_it_up(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
    async with run_follower(cluster, tmp_path / "f") as replica:
        assert replica.status().replaying
        await wait_within_deadline(lambda: not replica.status().replaying)
        assert replica.status().applied == cluster.leader.machine.index


async def test_a_follower_does_not_replicate_from_a_replaying_voter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = FakeVoterGroup(tmp_path)
    voter_type = type(cluster.leader)
    read_status = voter_type.status
    monkeypatch.setattr(voter_type, "status", lambda voter: replace(read_status(voter), replaying=True))
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_within_deadline(lambda: replica.failures > 0)
        assert replica.live_state() is None
        monkeypatch.undo()
        await wait_until_caught_up(replica, cluster)
