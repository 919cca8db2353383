"""Tests of voters with real threads, sockets and files."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import threading
import weakref

import pytest

from executors.storage.durable_files import sha256_of
from ringrift_cluster.raft.errors import DataDirLocked, DiskFailed, NodeIdMismatch, PortTaken
from ringrift_cluster.raft.options import RaftLimits, VoterConfig
from ringrift_cluster.raft.recovery import read_state_offline
from ringrift_cluster.raft.snapshot_store import load_voter_snapshot
from ringrift_cluster.raft.verify import verify_data_dir
from ringrift_cluster.raft.voter import Voter
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.commands import SignedCommand, encode_command
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork
from statemachine.errors import Done
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import HANDLERS, StateMachine
from statemachine.query_inputs import InputRecorder
from statemachine.replica import Consistency, Halted, NoLeader, ReadOnly, Stale
from statemachine.types import PeerFacts
from tests.ringrift_cluster.raft.loopback import Loopback, encode_add_work, free_ports
from tests.support.messages import build_mention_pattern, mentions
from tests.support.state_machine import join_node
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


@pytest.mark.smoke
async def test_commands_are_committed_at_any_voter_and_seen_at_all(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start()
        leader, others = await cluster.leader(), await cluster.wait_for_other_voters()
        placed = [
            await leader.propose([encode_add_work("w1"), encode_add_work("w2")]),
            await others[0].propose([encode_add_work("w3")]),
        ]
        assert [len(p.results) for p in placed] == [2, 1]
        assert all(isinstance(r, Done) for p in placed for r in p.results)
        for replica in cluster.running.values():
            seen = await replica.read(lambda s: sorted(s.work), at_least=placed[1].index, wait_s=5)
            assert seen.value == ["w1", "w2", "w3"]
            assert seen.index >= placed[1].index
        seen = await others[1].read(lambda s: len(s.work), consistency=Consistency.LINEARIZABLE)
        assert seen.value == 3
        ids = {r.status().cluster_id for r in cluster.running.values()}
        assert len(ids) == 1
        assert ids != {""}


async def test_a_node_whose_release_cannot_read_the_log_is_not_let_in(tmp_path):
    def joining(level: int) -> bytes:
        facts = PeerFacts(release="0.1.0", feature_level=level)
        return encode_command(SignedCommand("f1", JoinPeer("f1", 1, "boot", "follower", "", facts)))

    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        voter = cluster.running["a"]
        with pytest.raises(ReadOnly, match=build_mention_pattern("0.1.0", SUPPORTED_FEATURE_LEVEL, "f1")):
            await voter.propose([joining(1)])
        await voter.propose([joining(SUPPORTED_FEATURE_LEVEL)])
        assert (await voter.read(lambda s: list(s.peers))).value == ["f1"]


async def test_a_cluster_that_has_not_been_created_serves_no_snapshot(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start("a")
        with pytest.raises(Stale):
            await cluster.running["a"].snapshot_file()


async def test_many_callers_on_several_loops_share_entries(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start()
        leader = await cluster.leader()

        async def many(prefix: str) -> set[int]:
            placed = await asyncio.gather(*[leader.propose([encode_add_work(f"{prefix}{i}")]) for i in range(200)])
            return {p.index for p in placed}

        indexes: list[set[int]] = []
        other = threading.Thread(target=lambda: indexes.append(asyncio.run(many("x"))))
        other.start()
        indexes.append(await many("y"))
        await asyncio.to_thread(other.join)
        assert len(set().union(*indexes)) < 100
        assert (await leader.read(lambda s: len(s.work))).value == 400


async def test_everything_acknowledged_survives_a_restart_of_all(tmp_path):
    async with Loopback(tmp_path, limits=RaftLimits(snapshot_entries=20, tail_entries=5)) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        for i in range(60):
            await leader.propose([encode_add_work(f"w{i}")])
        before = await leader.read(lambda s: sorted(s.work))
        await wait_until_async(lambda: leader.counters.snapshots_written > 0, "a snapshot")
        for name in list(cluster.running):
            await cluster.stop(name)
        assert all(not verify_data_dir(tmp_path / n).damages for n in "abc")
        await cluster.start()
        leader = await cluster.leader()
        after = await leader.read(lambda s: sorted(s.work), consistency=Consistency.LINEARIZABLE)
        assert after.value == before.value


async def test_stopped_leader_is_replaced_and_rejoins(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        await cluster.wait_for_other_voters()
        gone = leader.status().node_id
        await leader.propose([encode_add_work("w1")])
        await cluster.stop(gone)
        with pytest.raises(Halted):
            await leader.propose([encode_add_work("w2")])
        survivor = next(iter(cluster.running.values()))
        await survivor.propose([encode_add_work("w3")])
        await cluster.start(gone)
        back = cluster.running[gone]
        await wait_until_async(lambda: back.status().ready, "the voter is back")
        assert sorted((await back.read(lambda s: list(s.work))).value) == ["w1", "w3"]


async def test_leadership_moves_under_load_and_no_command_fails(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start()
        leader, others = await cluster.leader(), await cluster.wait_for_other_voters()
        target = others[0].status().node_id
        done = False

        async def load(number: int) -> int:
            count = 0
            while not done:
                await leader.propose([encode_add_work(f"w{number}.{count}")])
                count += 1
            return count

        workers = [asyncio.create_task(load(i)) for i in range(8)]
        await wait_until_async(lambda: leader.status().commit > 20, "some load")
        assert await others[1].transfer_leadership(target) == target
        at = leader.status().commit
        await wait_until_async(lambda: leader.status().commit > at + 20, "load after the change")
        done = True
        total = sum(await asyncio.gather(*workers))
        seen = await leader.read(lambda s: len(s.work), consistency=Consistency.LINEARIZABLE)
        assert seen.value == total
        with pytest.raises(NoLeader, match="no-such-voter"):
            await leader.transfer_leadership("no-such-voter")


async def test_the_only_voter_refuses_a_transfer_and_suggests_adding_a_voter(tmp_path):
    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        leader = await cluster.leader()
        with pytest.raises(NoLeader, match="cluster voters add"):
            await leader.transfer_leadership()
        assert await leader.transfer_leadership("a") == "a"


async def test_followers_get_a_feed_and_a_snapshot_that_lead_to_the_same_state(tmp_path):
    async with Loopback(tmp_path, "a", limits=RaftLimits(window_entries=30)) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        woken = threading.Event()
        ticket = leader.subscribe(woken.set)
        for i in range(10):
            await leader.propose([encode_add_work(f"w{i}")])
        assert woken.is_set()
        leader.unsubscribe(ticket)
        machine = StateMachine()
        feed = leader.applied_entries_after(0)
        assert feed is not None
        for one in feed:
            machine.apply(one.index, one.term, one.entry)
            assert machine.chain == one.chain
        for i in range(40):
            await leader.propose([encode_add_work(f"x{i}")])
        assert leader.applied_entries_after(0) is None
        file = await leader.snapshot_file(0)
        assert sha256_of(file.path) == file.sha256
        head, machine = load_voter_snapshot(file.path)
        assert head.cluster_id == leader.status().cluster_id
        for one in leader.applied_entries_after(head.index) or []:
            machine.apply(one.index, one.term, one.entry)
        assert len(machine.state.work) == 50
        assert leader.applied_entries_after(10**9) == []


async def test_voter_behind_the_retained_log_receives_a_snapshot(tmp_path, monkeypatch):
    replaced_states, replace_state = [], Voter.replace_state

    def record_replaced_state(voter, machine):
        replaced_states.append(weakref.ref(voter.machine.state))
        replace_state(voter, machine)

    monkeypatch.setattr(Voter, "replace_state", record_replaced_state)
    limits = RaftLimits(snapshot_entries=20, tail_entries=5, part_bytes=1000)
    async with Loopback(tmp_path, limits=limits) as cluster:
        await cluster.start()
        leader, others = await cluster.leader(), await cluster.wait_for_other_voters()
        away = others[0].status().node_id
        await cluster.stop(away)
        for i in range(80):
            await leader.propose([encode_add_work(f"w{i}")])
        await wait_until_async(lambda: leader.counters.snapshots_written > 1, "compaction")
        await cluster.start(away)
        back = cluster.running[away]
        seen = await back.read(lambda s: len(s.work), at_least=leader.status().commit, wait_s=10)
        assert seen.value == 80
        assert back.counters.snapshots_installed == 1
        assert not any(state() for state in replaced_states)


async def test_offline_the_same_state_is_read(tmp_path):
    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        leader = await cluster.leader()
        placed = [await leader.propose([encode_add_work(f"w{i}")]) for i in range(5)]
        await cluster.stop("a")
        chain = leader.status().chain
        assert read_state_offline(tmp_path / "a").chain.hex() == chain
        assert len(read_state_offline(tmp_path / "a", placed[2].index).state.work) == 3


async def test_minority_reports_unavailable_operations(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start()
        await cluster.wait_for_other_voters()
        for name in ("a", "b"):
            await cluster.stop(name)
        alone = cluster.running["c"]
        await wait_until_async(lambda: alone.status().leader_id is None, "it noticed")
        write, read = await asyncio.gather(
            alone.propose([encode_add_work("w")]),
            alone.read(lambda s: 1, consistency=Consistency.LINEARIZABLE),
            return_exceptions=True,
        )
        assert isinstance(write, NoLeader)
        assert isinstance(read, Stale | NoLeader)
        assert (await alone.read(lambda s: len(s.work))).value == 0
        assert not alone.status().ready
        assert await alone.wait_for(10**6, 0.05) == alone.status().applied


async def test_a_wait_ends_with_its_entry_or_with_the_voter(tmp_path):
    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        leader = await cluster.leader()
        seen = leader.status().applied
        assert await leader.wait_for(seen, 0.0) == seen, "what is applied is not waited for"
        waiting = asyncio.create_task(leader.wait_for(seen + 1, 30))
        await asyncio.sleep(0)
        await leader.propose([encode_add_work("w")])
        assert await waiting > seen
        waiting = asyncio.create_task(leader.wait_for(10**6, 30))
        await asyncio.sleep(0)
        await cluster.stop("a")
        with pytest.raises(Halted):
            await waiting
        with pytest.raises(Halted):
            await leader.wait_for(10**6, 30)


async def test_a_wait_for_a_change_ends_only_with_an_entry_that_changes_the_inputs(tmp_path):
    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        leader = await cluster.leader()
        _, inputs = (await leader.read(lambda state: InputRecorder().run_query(lambda s: len(s.work), state))).value
        waiting = asyncio.create_task(leader.wait_for_state(inputs.have_changed, 600))
        await leader.propose([encode_command(join_node("n"))])
        await leader.read(lambda state: None)
        assert not waiting.done()
        await leader.propose([encode_add_work("w")])
        async with asyncio.timeout(30):
            await waiting
            await leader.wait_for_state(inputs.have_changed, 600)


async def test_change_dropped_because_of_a_bug_is_shown_in_the_status(tmp_path, monkeypatch):
    def fail(txn, cmd):
        return {}["no such key"]

    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        leader = await cluster.leader()
        assert leader.collect_problems() == []
        monkeypatch.setitem(HANDLERS, AddWork, fail)
        await leader.propose([encode_add_work("w")])
        (problem,) = leader.collect_problems()
        assert problem.code == "changes_dropped"
        assert mentions(problem.sentence, 1, "AddWork", "KeyError", "fail")


async def test_a_query_that_fails_fails_its_caller_alone(tmp_path):
    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        leader = await cluster.leader()
        with pytest.raises(ZeroDivisionError):
            await leader.read(lambda s: 1 // 0)
        await leader.propose([encode_add_work("w")])


async def test_a_wiped_voter_is_told_and_stops(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start()
        leader, others = await cluster.leader(), await cluster.wait_for_other_voters()
        wiped = others[0].status().node_id
        await leader.propose([encode_add_work("w")])
        await cluster.stop(wiped)
        shutil.rmtree(tmp_path / wiped)
        await cluster.start(wiped)
        await wait_until_async(lambda: wiped in cluster.halted, "the wiped voter stops")
        assert f"ringrift-node cluster voters remove {wiped}" in cluster.halted[wiped]
        halted = cluster.running[wiped]
        assert halted.status().halted == cluster.halted[wiped]
        with pytest.raises(Halted):
            await halted.propose([encode_add_work("x")])
        rest = [r for r in cluster.running.values() if r is not halted]
        await wait_until_async(lambda: any(wiped in r.status().refused for r in rest), "the status to say so")
        await leader.propose([encode_add_work("y")])


@pytest.mark.parametrize("orderly", [False, True], ids=["halts", "stops"])
async def test_disk_failure_during_shutdown_does_not_block_waiters(tmp_path, orderly):
    """This happens when a snapshot finishes just as a journal write fails."""
    failed_calls = []

    def fail(*arguments):
        failed_calls.append(arguments)
        raise DiskFailed("the disk is gone")

    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        voter = await cluster.leader()
        thread = voter._thread
        shut_down_voter = thread._shut_down_voter

        async def shut_down_with_failing_disk(*, orderly):
            # A disk that failed any earlier would halt the voter in its last turn, if that turn writes.
            thread._store.write = fail
            thread.voter.journal._update_metadata("odd", "1")
            await shut_down_voter(orderly=orderly)

        if orderly:
            thread._shut_down_voter = shut_down_with_failing_disk
            thread.enqueue_call(thread.stop)
        else:
            thread.enqueue_call(lambda: thread._calls.extend([fail, fail]))
        assert await asyncio.to_thread(thread.ended.wait, 10)
        assert len(failed_calls) == (1 if orderly else 2)
        said = {} if orderly else {"a": "the disk is gone"}
        await wait_until_async(lambda: cluster.halted == said, "whoever must end the process is told")


async def test_a_voter_put_back_from_an_older_copy_is_excluded_and_the_status_says_so(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start()
        leader, others = await cluster.leader(), await cluster.wait_for_other_voters()
        old = others[0].status().node_id
        first = await leader.propose([encode_add_work("w1")])
        await wait_until_async(lambda: others[0].status().applied >= first.index, "it has the first one")
        await cluster.stop(old)
        # The mark file is as old as the journal, so the voter cannot detect the rollback itself.
        shutil.copytree(tmp_path / old, tmp_path / "copy")
        await cluster.start(old)
        for n in range(5):
            last = await leader.propose([encode_add_work(f"x{n}")])
        await wait_until_async(lambda: cluster.running[old].status().applied >= last.index, "it acknowledged them all")
        await cluster.stop(old)
        shutil.rmtree(tmp_path / old)
        shutil.copytree(tmp_path / "copy", tmp_path / old)
        await cluster.start(old)
        await wait_until_async(lambda: old in leader.status().refused, "it is excluded")
        assert f"voters remove {old}" in leader.status().refused[old]
        await leader.propose([encode_add_work("y")])
        assert "y" not in (await cluster.running[old].read(lambda state: set(state.work))).value


async def test_a_voter_without_the_secret_is_not_let_in(tmp_path):
    async with Loopback(tmp_path) as cluster:
        await cluster.start("a", "b")
        await cluster.leader()
        config = cluster.config("c", secret=b"another")
        cluster.running["c"] = await asyncio.to_thread(RaftReplica.start, config)
        stranger = cluster.running["c"]
        await wait_until_async(lambda: stranger.counters.refusals["wrong_secret"] > 1, "the refusals")
        assert stranger.status().leader_id is None
        assert stranger.counters.connections == 0


class TestStarting:
    def config(self, tmp_path, port: int, **changes) -> VoterConfig:
        return VoterConfig(**{"node_id": "a", "voters": {"a": f"127.0.0.1:{port}"}, "data_dir": tmp_path, **changes})

    def test_port_in_use_gives_a_clear_error(self, tmp_path):
        first = RaftReplica.start(self.config(tmp_path / "1", (port := free_ports(1)[0])))
        with pytest.raises(PortTaken, match=build_mention_pattern(f"127.0.0.1:{port}")):
            RaftReplica.start(self.config(tmp_path / "2", port))
        asyncio.run(first.stop())
        asyncio.run(RaftReplica.start(self.config(tmp_path / "2", port)).stop())

    def test_directory_in_use_gives_a_clear_error(self, tmp_path):
        one, two = free_ports(2)
        first = RaftReplica.start(self.config(tmp_path, one))
        with pytest.raises(DataDirLocked, match=build_mention_pattern(tmp_path, os.getpid())):
            RaftReplica.start(self.config(tmp_path, two))
        asyncio.run(first.stop())

    def test_another_voters_directory_gives_a_clear_error(self, tmp_path):
        port = free_ports(1)[0]
        asyncio.run(RaftReplica.start(self.config(tmp_path, port)).stop())
        with pytest.raises(NodeIdMismatch, match=build_mention_pattern("a", "b")):
            RaftReplica.start(self.config(tmp_path, port, node_id="b", voters={"b": f"127.0.0.1:{port}"}))

    def test_the_node_must_be_a_voter(self, tmp_path):
        with pytest.raises(ValueError, match=build_mention_pattern("z")):
            self.config(tmp_path, 1, node_id="z")


def test_a_voter_without_file_handles_for_its_loop_says_so(tmp_path, monkeypatch):
    def fails(main):
        main.close()
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr("ringrift_cluster.raft.event_loop.asyncio.run", fails)
    with pytest.raises(OSError, check=lambda error: error.errno == errno.EMFILE):
        RaftReplica.start(VoterConfig(node_id="a", voters={"a": "127.0.0.1:1"}, data_dir=tmp_path))
