"""Adding and removing real voters on loopback."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import pytest

from ringrift_cluster.raft.options import RaftLimits, VoterConfig
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.replica import ChangeRefused, NoLeader
from statemachine.types import VoterInfo
from tests.ringrift_cluster.raft.loopback import FAST, SECRET, Loopback, encode_add_work, free_ports
from tests.support.messages import build_mention_pattern
from tests.support.waiting import wait_until_async


class Growing(Loopback):
    """A cluster to which voters can be added."""

    async def join(self, name: str) -> VoterInfo:
        """Start a joining node with an empty log and return its voter identity."""
        address = self.voters.setdefault(name, f"127.0.0.1:{free_ports(1)[0]}")
        config = VoterConfig(
            node_id=name,
            voters={},
            data_dir=self.directory / name,
            bind=address,
            secret=SECRET,
            timing=FAST,
            limits=self.limits,
        )
        self.running[name] = await asyncio.to_thread(RaftReplica.start, config)
        self.running[name].set_halt_callback(lambda s, name=name: self.halted.update({name: s}))
        return VoterInfo(name, address, f"http://{name}", self.running[name].log_id)

    async def all_count(self, *names: str) -> None:
        await wait_until_async(
            lambda: all(r.status().voters == names and r.status().ready for r in self.running.values()),
            f"everyone counts {names}",
        )


async def test_one_voter_becomes_three_and_one_again(tmp_path: Path):
    async with Growing(tmp_path, "a", limits=RaftLimits(snapshot_entries=20, tail_entries=5)) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        for i in range(60):
            await leader.propose([encode_add_work(f"w{i}")])
        for name in "bc":
            voter = await cluster.join(name)
            assert cluster.running[name].status().role == "learner"
            adding = partial(RaftReplica.add_voter, voter=voter, request=f"r{name}")
            changed = await cluster.send_to_leader(adding)
            assert changed.find_voter(name) == voter
            assert (await cluster.send_to_leader(adding)).index == changed.index
        await cluster.all_count("a", "b", "c")
        await wait_until_async(
            lambda: all(r.is_voter for r in cluster.running.values()), "they know that they are voters"
        )
        placed = await cluster.running["c"].propose([encode_add_work("after")])
        seen = await cluster.running["b"].read(lambda s: len(s.work), at_least=placed.index, wait_s=5)
        assert seen.value == 61
        leader = await cluster.leader()
        first = leader.status().node_id
        with pytest.raises(NoLeader):
            await leader.remove_voter(first)
        assert leader.status().leader_id != first
        second, last = (n for n in "cba" if n != first)
        for name in (first, second):
            await cluster.send_to_leader(partial(RaftReplica.remove_voter, name=name))
            await wait_until_async(
                lambda name=name: cluster.running[name].removal_reason is not None, f"{name} knows that it is out"
            )
            await cluster.stop(name)
        leader = await cluster.leader()
        with pytest.raises(ChangeRefused, match=build_mention_pattern(last)):
            await leader.remove_voter(last)
        await leader.propose([encode_add_work("alone")])
        assert leader.status().voters == (last,)


@pytest.mark.system
async def test_moved_voters_are_found_through_settings_and_update_the_log(tmp_path: Path):
    async with Growing(tmp_path, "abc") as cluster:
        await cluster.start()
        await (await cluster.leader()).propose([encode_add_work("before")])
        # The leader records the log ID of a late voter in a further configuration.
        await wait_until_async(
            lambda: all(
                sum(bool(v.log_id) for v in r.live_state().voters.voters) == 3 for r in cluster.running.values()
            ),
            "the log ID of each voter",
        )
        before = cluster.running["a"].live_state().voters.voters
        for name in "abc":
            await cluster.stop(name)
        cluster.voters = {n: f"127.0.0.1:{p}" for n, p in zip("abc", free_ports(3), strict=True)}
        await cluster.start()
        await cluster.all_count("a", "b", "c")
        for was in before:
            now = VoterInfo(was.node, cluster.voters[was.node], f"http://{was.node}.new", was.log_id)
            changed = await cluster.send_to_leader(partial(RaftReplica.add_voter, voter=now, request=f"r{was.node}"))
            assert changed.find_voter(was.node) == now
            assert (await cluster.send_to_leader(partial(RaftReplica.add_voter, voter=now))).index == changed.index
        await cluster.all_count("a", "b", "c")

        # From now on, a voter's configured addresses may be outdated.
        await cluster.stop("c")
        address = cluster.voters["c"]
        cluster.voters = {"a": "127.0.0.1:1", "b": "127.0.0.1:1", "c": address}
        await cluster.start("c")
        await cluster.all_count("a", "b", "c")


async def test_the_list_survives_a_restart_of_all_whatever_is_configured(tmp_path: Path):
    async with Growing(tmp_path, "ab") as cluster:
        await cluster.start()
        await cluster.send_to_leader(partial(RaftReplica.add_voter, voter=await cluster.join("c")))
        await cluster.all_count("a", "b", "c")
        for name in "abc":
            await cluster.stop(name)
        cluster.voters = {n: a for n, a in cluster.voters.items() if n != "b"} | {"z": "127.0.0.1:1"}
        voters = dict(cluster.voters)
        for name in "ac":
            cluster.voters = {**voters, name: voters[name]}
            await cluster.start(name)
        await cluster.leader()
        assert {r.status().voters for r in cluster.running.values()} == {("a", "b", "c")}
