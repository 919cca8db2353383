from __future__ import annotations

import io
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from ringrift_cluster.raft.entry_buffer import AppliedEntry
from ringrift_cluster.replication import applier
from ringrift_cluster.replication.follower_replica import FollowerReplica
from statemachine.commands import encode_command
from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel, UpgradeOldCluster
from statemachine.entries import encode_entry
from statemachine.errors import Done
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.replica import Consistency, Halted, ReadOnly, Stale
from statemachine.snapshot_format import build_header, freeze_state, read_header, write
from statemachine.types import Beat, VoterInfo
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


def _flipped(data: bytes, at: int) -> bytes:
    changed = bytearray(data)
    changed[at] ^= 1
    return bytes(changed)


def _of_another_cluster(_: bytes) -> bytes:
    machine, out = StateMachine(), io.BytesIO()
    machine.apply(1, 1, encode_entry(1, 0, [encode_add_work("foreign")]))
    frozen = freeze_state(machine)
    write(frozen, build_header(frozen, "another", ("a",)), out)
    return out.getvalue()


DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "a flipped bit in the magic": lambda data: _flipped(data, 2),
    "a flipped bit in the header": lambda data: _flipped(data, 20),
    "a flipped bit in a section": lambda data: _flipped(data, len(data) // 2),
    "a flipped bit in the digest": lambda data: _flipped(data, -1),
    "a truncated tail": lambda data: data[:-20],
    "a zeroed tail": lambda data: data[:-64] + bytes(64),
    "an empty file": lambda data: b"",
    "garbage": lambda data: bytes(i * 7919 % 251 for i in range(len(data))),
    "another cluster's": _of_another_cluster,
}


@pytest.mark.parametrize("damage", DAMAGES)
async def test_corrupt_local_snapshot_is_replaced_by_a_download(tmp_path: Path, damage: str) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
    file = tmp_path / "f" / "feed" / "follower.snap"
    file.write_bytes(DAMAGES[damage](file.read_bytes()))
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        assert replica.snapshots_taken == 1
        assert (await replica.read(lambda state: list(state.work))).value == ["w1"]


def _tamper(cluster: FakeVoterGroup, host: str) -> None:
    """Make this voter's state diverge from its log entries."""
    voter = cluster.voters[host]
    voter.machine.chain = bytes(32)


async def test_chain_mismatch_fetches_a_snapshot_from_another_voter(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        bad = replica.voters.current_voter
        _tamper(cluster, bad)
        cluster.leader.commit([encode_add_work("w2")])
        await wait_within_deadline(lambda: replica.snapshots_taken == 2 and replica.status().ready)
        assert replica.voters.current_voter != bad
        good = next(v for n, v in cluster.voters.items() if n != bad)
        assert replica.status().chain == good.machine.chain.hex()


async def test_second_chain_mismatch_halts_the_follower_with_an_error(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        for number in (2, 3):
            _tamper(cluster, replica.voters.current_voter)
            taken = replica.snapshots_taken
            cluster.leader.commit([encode_add_work(f"w{number}")])
            await wait_within_deadline(
                lambda taken=taken: replica.snapshots_taken > taken or bool(replica.status().halted)
            )
            if number == 2:
                await wait_within_deadline(lambda: replica.status().ready)
        await wait_within_deadline(lambda: replica.status().halted is not None)
        assert mentions(replica.status().halted, "f1", cluster.leader.machine.index)
        with pytest.raises(Halted, match=build_mention_pattern(replica.status().halted)):
            await replica.read(lambda state: None)
        with pytest.raises(Halted):
            await replica.propose([encode_add_work("w9")])


async def test_follower_reaches_the_index_of_a_no_op(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        status = cluster.leader.status()
        for voter in cluster.voters.values():
            # Simulate a committed no-op: the applied index advances, but the state machine does not.
            voter.status = lambda v=voter: replace(  # type: ignore[method-assign]
                type(v).status(v), applied=status.applied + 1, commit=status.applied + 1
            )
        assert await replica.wait_for(status.applied + 1, DEADLINE_S) == status.applied + 1
        for voter in cluster.voters.values():
            del voter.status  # type: ignore[method-assign]
        cluster.leader.gap = 1
        cluster.leader.commit([encode_add_work("w2")])
        await wait_until_caught_up(replica, cluster)


async def test_a_newer_feature_level_turns_an_older_release_read_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier, "SUPPORTED_FEATURE_LEVEL", SUPPORTED_FEATURE_LEVEL - 1)
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        said = replica.status().read_only or ""
        assert mentions(said, SUPPORTED_FEATURE_LEVEL, "f1", SUPPORTED_FEATURE_LEVEL - 1)
        with pytest.raises(ReadOnly, match=build_mention_pattern(said)):
            await replica.propose([encode_add_work("w2")])
        assert (await replica.read(lambda s: list(s.work), consistency=Consistency.LINEARIZABLE)).value == ["w1"]
        # The follower still applies committed entries, so its job leases can be renewed.
        assert await replica.record(Beat("f1", 7)) > 0


async def test_unreadable_newer_entry_stalls_the_follower_but_allows_reads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier, "SUPPORTED_FEATURE_LEVEL", SUPPORTED_FEATURE_LEVEL - 1)
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        while_applying = replica.status().read_only
        _feed_unreadable(cluster)
        await wait_within_deadline(lambda: replica.status().read_only != while_applying)
        assert replica.status().halted is None
        assert (await replica.read(lambda s: list(s.work))).value == ["w1"]
        await no_heartbeat_is_acknowledged(cluster, replica, replica.status().read_only)


async def test_an_entry_that_cannot_be_read_at_its_own_level_halts_the_follower(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        _feed_unreadable(cluster)
        await wait_within_deadline(lambda: replica.status().halted is not None)
        assert mentions(replica.status().halted, "f1", cluster.leader.machine.index + 1)
        await no_heartbeat_is_acknowledged(cluster, replica, replica.status().halted)


async def no_heartbeat_is_acknowledged(cluster: FakeVoterGroup, replica: FollowerReplica, why: str | None) -> None:
    """Check that a stalled follower does not appear healthy to the cluster."""
    with pytest.raises(Halted, match=build_mention_pattern(why)):
        await replica.record(Beat("f1", 7))
    assert not any(v.beats for v in cluster.voters.values())


def _feed_unreadable(cluster: FakeVoterGroup) -> None:
    for voter in cluster.voters.values():
        voter.window.append(AppliedEntry(voter.machine.index + 1, 1, b"\xc1", bytes(32)))
        voter.window.notify_subscribers()


async def test_local_snapshot_is_written_periodically(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f", snapshot_every_entries=10) as replica:
        await wait_until_caught_up(replica, cluster)
        for n in range(25):
            cluster.leader.commit([encode_add_work(f"w{n}")])
        await wait_until_caught_up(replica, cluster)
        await wait_within_deadline(lambda: _index_in(tmp_path / "f" / "feed" / "follower.snap") >= 10)


def _index_in(file: Path) -> int:
    with file.open("rb") as source:
        return read_header(source).index


async def test_a_cluster_whose_level_was_raised_is_followed_by_a_release_that_supports_it(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        assert replica.status().read_only is None
        (result,) = cluster.leader.commit([encode_command(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL + 1))]).results
        assert isinstance(result, Done)
        await wait_until_caught_up(replica, cluster)
        assert mentions(replica.status().read_only, SUPPORTED_FEATURE_LEVEL + 1, SUPPORTED_FEATURE_LEVEL)


async def test_the_state_of_an_old_cluster_is_served_only_after_its_upgrade(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path, level=MINIMUM_FEATURE_LEVEL - 1)
    cluster.leader.commit([encode_command(ConfigureVoters((VoterInfo("a", "a:8771", cluster.urls["a"]),)))])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_within_deadline(lambda: replica.applier.has_caught_up)
        assert not replica.status().ready
        with pytest.raises(Stale, match=build_mention_pattern(MINIMUM_FEATURE_LEVEL)):
            await replica.read(lambda state: state.now_ms)
        with pytest.raises(ReadOnly):
            await replica.propose([encode_add_work("w1")])
        cluster.leader.commit([encode_command(UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL))])
        await wait_until_caught_up(replica, cluster)
        assert (await replica.read(lambda state: state.cluster.feature_level)).value == SUPPORTED_FEATURE_LEVEL


async def test_fresh_read_is_refused_when_the_last_contact_is_too_old(tmp_path: Path) -> None:
    now = 0.0
    cluster = FakeVoterGroup(tmp_path)
    async with cluster.http() as http:
        replica = await FollowerReplica.start(build_follower_config(cluster, tmp_path / "f"), http, clock=lambda: now)
        try:
            await wait_until_caught_up(replica, cluster)
            assert (await replica.read(lambda s: 1, consistency=Consistency.FRESH)).value == 1
            cluster.net.take_down(*cluster.urls)
            await wait_within_deadline(lambda: replica.status().voters_heard == ())
            now = 10.0
            assert replica.status().contact_age_ms >= 6_000
            with pytest.raises(Stale, match="f1"):
                await replica.read(lambda s: 1, consistency=Consistency.FRESH)
            assert (await replica.read(lambda s: 1)).value == 1
            cluster.net.down = set()
            assert (await replica.read(lambda s: 1, consistency=Consistency.FRESH, wait_s=3.0)).value == 1
        finally:
            await replica.stop()


async def test_the_voters_own_contact_counts_into_the_age(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    for voter in cluster.voters.values():
        voter.override_status(contact_age_ms=2_500)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        assert 2_500 <= replica.status().contact_age_ms < 4_500
