"""Recovery of a cluster from a surviving voter or from a backup."""

from __future__ import annotations

import asyncio
import shutil
from functools import partial
from pathlib import Path

import pytest

from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import DataDirLocked
from ringrift_cluster.raft.recovery import (
    RecoveredClusterInfo,
    RecoveryRefused,
    finish_interrupted_recovery,
    read_surviving_state,
    recover_cluster,
    restore_from_backup,
)
from ringrift_cluster.raft.snapshot_store import load_voter_snapshot
from ringrift_cluster.raft.verify import verify_data_dir
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.types import VoterInfo
from tests.ringrift_cluster.raft.loopback import Loopback, encode_add_work
from tests.ringrift_cluster.raft.test_membership_change import Growing
from tests.support.messages import build_mention_pattern, mentions
from tests.support.waiting import wait_until_async

B = VoterInfo("b", "x:1")


async def three_with_work(root: Path) -> tuple[Loopback, int]:
    """Run and stop a cluster with some work. Return the cluster and the index of the last acknowledged command."""
    async with Loopback(root) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        for n in range(20):
            proposed = await leader.propose([encode_add_work(f"w{n}")])
        await wait_until_async(
            lambda: all(r.status().applied >= proposed.index for r in cluster.running.values()), "all have it"
        )
    return cluster, proposed.index


@pytest.fixture(scope="module")
def stopped_cluster(tmp_path_factory: pytest.TempPathFactory) -> tuple[Loopback, int]:
    return asyncio.run(three_with_work(tmp_path_factory.mktemp("stopped")))


@pytest.fixture
def old_cluster(stopped_cluster: tuple[Loopback, int], tmp_path: Path) -> tuple[Loopback, int]:
    """Copy the data directories of the stopped cluster to `tmp_path`."""
    shutil.copytree(stopped_cluster[0].directory, tmp_path, dirs_exist_ok=True)
    return stopped_cluster


async def serve_alone(root: Path, name: str, begun: RecoveredClusterInfo) -> None:
    """Check that the new cluster's only voter becomes leader, has the old work items, and accepts new ones."""
    async with Loopback(root, name) as alone:
        await alone.start()
        leader = await alone.leader()
        status = leader.status()
        assert status.cluster_id == begun.cluster_id
        assert status.term > begun.term
        placed = await leader.propose([encode_add_work("new")])
        assert placed.index > begun.index
        held = await leader.read(lambda state: set(state.work))
        assert held.value == {*(f"w{n}" for n in range(20)), "new"}


@pytest.mark.usefixtures("old_cluster")
class TestRecover:
    @pytest.mark.system
    async def test_one_of_three_voters_recovers_with_all_its_data(self, old_cluster, tmp_path):
        _, last = old_cluster
        found = read_surviving_state(tmp_path / "b", "b")
        assert not found.lost
        assert found.machine.index >= last
        begun = recover_cluster(tmp_path / "b", B, found)
        assert begun.old_cluster_id not in ("", begun.cluster_id)
        assert not verify_data_dir(tmp_path / "b").damages
        await serve_alone(tmp_path, "b", begun)
        assert not verify_data_dir(tmp_path / "b").damages

    async def test_it_grows_back_to_three(self, tmp_path):
        found = read_surviving_state(tmp_path / "b", "b")
        async with Growing(tmp_path, "b") as cluster:
            recover_cluster(tmp_path / "b", VoterInfo("b", cluster.voters["b"]), found)
            await cluster.start()
            for name in "ac":
                # Move the other nodes' Raft data aside, because it belongs to the old cluster.
                (tmp_path / name / "raft").rename(tmp_path / name / "raft.old")
                await cluster.send_to_leader(partial(RaftReplica.add_voter, voter=await cluster.join(name)))
            await cluster.all_count("a", "b", "c")
            placed = await cluster.running["c"].propose([encode_add_work("new")])
            held = await cluster.running["a"].read(lambda s: set(s.work), at_least=placed.index, wait_s=5)
            assert held.value == {*(f"w{n}" for n in range(20)), "new"}

    async def test_the_old_files_stay_as_they_were(self, tmp_path):
        shutil.copytree(tmp_path / "b", tmp_path / "copy")
        begun = recover_cluster(tmp_path / "b", B, read_surviving_state(tmp_path / "b", "b"))
        kept, copy = Path(begun.kept), tmp_path / "copy" / "raft"
        assert kept.parent == tmp_path / "b"
        assert (kept / "journal.db").read_bytes() == (copy / "journal.db").read_bytes()

    async def test_a_voter_of_the_old_cluster_is_not_let_in(self, old_cluster, tmp_path):
        cluster, _ = old_cluster
        begun = recover_cluster(tmp_path / "b", B, read_surviving_state(tmp_path / "b", "b"))
        async with Loopback(tmp_path, "abc") as mixed:
            mixed.voters = {"b": cluster.voters["b"]}
            await mixed.start("b")
            leader = await mixed.leader()
            mixed.voters = cluster.voters
            await mixed.start("a", "c")
            old = mixed.running["a"]
            await wait_until_async(lambda: old.status().leader_id in ("a", "c"), "the others still are the old cluster")
            assert old.status().cluster_id == begun.old_cluster_id
            assert leader.status().cluster_id == begun.cluster_id
            assert leader.status().voters == ("b",)

    async def test_truncated_journal_is_used_only_if_data_loss_is_accepted(self, tmp_path):
        old = tmp_path / "b" / "raft" / "journal.db"
        data = old.read_bytes()
        at = data.rindex(b"w15")
        old.write_bytes(data[:at] + b"W" + data[at + 1 :])
        found = read_surviving_state(tmp_path / "b", "b")
        assert any(mentions(message, old) for message in found.lost)
        assert set(found.machine.state.work) == {f"w{n}" for n in range(15)}

    async def test_a_directory_of_another_voter_or_of_a_running_node_is_refused(self, tmp_path):
        found = read_surviving_state(tmp_path / "b", "b")
        with pytest.raises(RecoveryRefused, match=build_mention_pattern("b", "--keep")):
            read_surviving_state(tmp_path / "b", "a")
        held = DataDir(tmp_path / "b").lock()
        with pytest.raises(DataDirLocked, match=build_mention_pattern(tmp_path / "b")):
            recover_cluster(tmp_path / "b", B, found)
        held.close()
        with pytest.raises(RecoveryRefused, match=build_mention_pattern(tmp_path / "nobody" / "raft")):
            read_surviving_state(tmp_path / "nobody", "b")
        DataDir(tmp_path / "empty").create()
        with pytest.raises(RecoveryRefused, match=build_mention_pattern(tmp_path / "empty")):
            read_surviving_state(tmp_path / "empty", "b")


class TestRestore:
    async def _backup(self, root: Path) -> Path:
        async with Loopback(root / "old") as cluster:
            await cluster.start()
            leader = await cluster.leader()
            for n in range(20):
                await leader.propose([encode_add_work(f"w{n}")])
            file = await leader.snapshot_file(0)
            return Path(shutil.copy(file.path, root / "backup"))

    async def test_a_fresh_cluster_goes_on_from_a_backup(self, tmp_path):
        file = await self._backup(tmp_path)
        head, machine = load_voter_snapshot(file)
        begun = restore_from_backup(tmp_path / "new" / "n", VoterInfo("n", "x:1"), head, machine)
        assert begun.index == head.index
        assert begun.cluster_id != head.cluster_id
        await serve_alone(tmp_path / "new", "n", begun)
        assert not verify_data_dir(tmp_path / "new" / "n").damages

    async def test_a_directory_with_a_voter_is_left_alone(self, tmp_path):
        head, machine = load_voter_snapshot(await self._backup(tmp_path))
        with pytest.raises(RecoveryRefused, match=build_mention_pattern(tmp_path / "old" / "a" / "raft", "--data-dir")):
            restore_from_backup(tmp_path / "old" / "a", VoterInfo("a", "x:1"), head, machine)


@pytest.mark.parametrize(
    "moved", [1, 2], ids=["before the old files are set aside", "before the new ones take their place"]
)
async def test_a_recovery_that_is_killed_between_its_steps_leaves_a_whole_log(
    old_cluster, tmp_path, monkeypatch, moved
):
    _, last = old_cluster
    data, found = tmp_path / "b", read_surviving_state(tmp_path / "b", "b")
    rename, done = Path.rename, []

    def killed(path, target):
        if path.name.startswith("raft") and len(done) == moved:
            raise KeyboardInterrupt
        done.append(path.name)
        return rename(path, target)

    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", killed)
        with pytest.raises(KeyboardInterrupt):
            recover_cluster(data, B, found)
    finish_interrupted_recovery(data)
    assert read_surviving_state(data, "b").machine.index >= last


async def test_requested_snapshot_does_not_reuse_one_already_in_progress(tmp_path):
    async with Loopback(tmp_path, "a") as cluster:
        await cluster.start()
        leader = await cluster.leader()

        async def backup(n: int) -> None:
            placed = await leader.propose([encode_add_work(f"w{n}")])
            file = await leader.snapshot_file(0)
            assert file.index >= placed.index, f"w{n} is not in the file"

        await asyncio.gather(*[backup(n) for n in range(30)])
