"""Nodes refuse the copies that would make their disk low, and free disk space without a quota."""

from __future__ import annotations

import hashlib
import os
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.storage.batches import fetch_small_files
from executors.storage.limits import PeerBackoff
from executors.storage.reservations import NoRoom
from executors.storage.upload import TargetHasNoRoom, Uploader
from executors.storage.upload_failures import RoomRefusals
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.artifacts import AddHolder
from statemachine.queries import resolve_input
from tests.support.disks import SimulatedDisk
from tests.support.storage_nodes import EAGER, InProcessNetwork, StorageNode, StorageSite, connect_storage_nodes

#: The disk has 10,000 bytes, so copies may take 9,000.
OPTIONS = replace(EAGER, disk_floor=FreeSpaceThreshold(), evict_min_age_s=60.0)


@pytest.fixture
async def connection(tmp_path: Path) -> AsyncIterator[tuple[StorageSite, InProcessNetwork]]:
    async with connect_storage_nodes(tmp_path) as connection:
        yield connection


@pytest.fixture
def site(connection: tuple[StorageSite, InProcessNetwork]) -> StorageSite:
    return connection[0]


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SimulatedDisk:
    return SimulatedDisk(tmp_path / "small", 10_000).install(monkeypatch)


@pytest.fixture
def holder(site: StorageSite) -> StorageNode:
    return site.node("holder", "storage")


@pytest.fixture
async def small(site: StorageSite, disk: SimulatedDisk) -> AsyncIterator[StorageNode]:
    node = site.node("small", options=OPTIONS)
    async with node.storage.evictor.free_space_for_writers():
        yield node


def add_old_copy(node: StorageNode, holder: StorageNode | None, used_s: int) -> str:
    """Store 1,000 bytes on a node. Without `holder`, this is the last copy."""
    data = bytes([used_s]) * 1_000
    digest = (holder or node).create_artifact(data)
    node.blobs.add(data)
    node.site.cluster.apply_commands(AddHolder(digest, node.name))
    os.utime(node.blobs.path_for_digest(digest), (used_s, used_s))
    return digest


@pytest.fixture(autouse=True)
def small_reservation_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.storage.writers.RESERVATION_STEP_BYTES", 0)


async def test_a_file_that_cannot_fit_is_refused_without_deleting_copies_or_blaming_its_holder(
    site: StorageSite, small: StorageNode, holder: StorageNode
) -> None:
    cached = add_old_copy(small, holder, 1)
    digest = holder.create_artifact(bytes(9_001))
    small.blobs.get_fetch_path(digest).write_bytes(bytes(0))
    assert not await small.storage.evictor.evict_until_file_fits(digest, 9_001)
    assert digest in small.storage.status().last_error
    assert await fetch_small_files(small.transfers, [resolve_input(site.cluster.state, "", digest)]) == set()
    with pytest.raises(NoRoom):
        await small.fetch(digest)
    assert (small.blobs.digests(), list(small.blobs.partial.iterdir())) == ({cached}, [])
    assert not small.transfers.backoff.remaining_backoff_s("holder")
    assert not small.transfers.no_batches_until_s


async def test_a_download_is_deleted_when_other_data_takes_its_space(
    connection: tuple[StorageSite, InProcessNetwork], small: StorageNode, holder: StorageNode, disk: SimulatedDisk
) -> None:
    async def fill_disk(request: httpx.Request) -> None:
        disk.other_bytes = 5_000

    connection[1].intercept = fill_disk
    with pytest.raises(NoRoom):
        await small.fetch(holder.create_artifact(bytes(5_000)))
    assert (list(small.blobs.partial.iterdir()), small.blobs.reservations.count_reserved_bytes()) == ([], 0)


async def test_a_download_deletes_idle_partial_files_and_then_only_the_copies_that_it_needs(
    small: StorageNode, holder: StorageNode
) -> None:
    last_copy = add_old_copy(small, None, 1)
    _, newer = add_old_copy(small, holder, 2), add_old_copy(small, holder, 3)
    small.blobs.get_fetch_path("idle").write_bytes(bytes(1_000))
    digest = holder.create_artifact(bytes(7_000))
    await small.fetch(digest)
    assert (small.blobs.digests(), list(small.blobs.partial.iterdir())) == ({last_copy, newer, digest}, [])


async def test_a_resumed_download_keeps_its_partial_file(small: StorageNode, holder: StorageNode) -> None:
    add_old_copy(small, holder, 1)
    digest = holder.create_artifact(bytes(9_000))
    small.blobs.get_fetch_path(digest).write_bytes(bytes(6_000))
    assert await small.storage.evictor.evict_until_file_fits(digest, 9_000)
    await small.fetch(digest)
    assert small.transfers.fetched_bytes == 3_000


async def test_a_low_disk_evicts_until_it_has_recovered(
    small: StorageNode, holder: StorageNode, disk: SimulatedDisk
) -> None:
    digests = [add_old_copy(small, holder, used_s) for used_s in range(3)]
    disk.other_bytes = 6_000
    await small.storage.evictor.evict()
    assert small.blobs.digests() == set(digests)
    disk.other_bytes = 6_900
    await small.storage.evictor.evict()
    assert small.blobs.digests() == {digests[2]}


async def test_a_full_disk_keeps_last_pinned_linked_recent_and_unlisted_files(
    small: StorageNode, holder: StorageNode, disk: SimulatedDisk, tmp_path: Path
) -> None:
    last_copy = add_old_copy(small, None, 1)
    pinned, linked, recent, _ = (add_old_copy(small, holder, used_s) for used_s in range(2, 6))
    os.link(small.blobs.path_for_digest(linked), tmp_path / "input")
    small.blobs.touch(recent)
    unlisted = small.blobs.add(b"unlisted")
    os.utime(small.blobs.path_for_digest(unlisted), (0, 0))
    disk.other_bytes = disk.total_bytes
    with small.blobs.pin_files([pinned]):
        await small.storage.evictor.evict()
    assert small.blobs.digests() == {last_copy, pinned, linked, recent, unlisted}


async def test_a_sender_can_tell_that_its_target_has_no_room(
    site: StorageSite, small: StorageNode, holder: StorageNode
) -> None:
    digest = holder.create_artifact(bytes(9_001))
    copy = PlannedCopy(
        digest=digest, size_bytes=9_001, kind="games", target="small", address=f"{site.url}/small", sources=()
    )
    with pytest.raises(TargetHasNoRoom):
        await Uploader(holder.transfers).send(holder.blobs.path_for_digest(digest), copy)


async def test_a_file_that_does_not_fit_delays_only_files_that_are_at_least_as_large(
    connection: tuple[StorageSite, InProcessNetwork],
) -> None:
    site, network = connection
    hidden, storage = site.node("hidden", reachable=False), site.node("s", "storage", quota_bytes=5_000)
    hidden.transfers.room_refusals = RoomRefusals(PeerBackoff(clock_s=lambda: 0.0))

    async def push_files() -> None:
        await hidden.storage.replicator.replicate_next_batch(site.cluster.state.artifact_rules, push_immediately=True)

    hidden.create_artifact(bytes(6_000))
    await push_files()
    assert not hidden.transfers.backoff.has_failed("s")
    hidden.create_artifact(bytes(7_000))
    small_digest = hidden.create_artifact(bytes(100))
    await push_files()
    await push_files()
    assert storage.blobs.digests() == {small_digest}
    assert network.count_requests("PUT") == 2

    storage.blobs.quota_bytes = 0
    hidden.storage.replicator.restart_planning()
    await push_files()
    assert storage.blobs.digests() == hidden.blobs.digests()


@pytest.mark.parametrize("quota_bytes", [0, 9_000])
async def test_an_upload_keeps_its_space_between_chunks(
    site: StorageSite, small: StorageNode, disk: SimulatedDisk, quota_bytes: int
) -> None:
    async def put(data: bytes, start: int = 0, end: int = 0) -> int:
        url = f"{site.url}/small/artifacts/{hashlib.sha256(data).hexdigest()}?staged=true"
        headers = {"content-range": f"bytes {start}-{end - 1}/{len(data)}"} if end else {}
        return (await site.http.put(url, content=data[start : end or None], headers=headers)).status_code

    if quota_bytes:
        small.blobs.quota_bytes, disk.total_bytes = quota_bytes, 10**9
    first, second = b"a" * 6_000, b"b" * 3_001
    assert await put(first, 0, 1_000) == 202
    assert [await put(second, 0, 10), await put(second)] == [507, 507]
    assert await put(first, 1_000, 6_000) == 202
    assert await put(second[:-1]) == 202
    assert (len(small.blobs.digests()), small.blobs.reservations.count_reserved_bytes()) == (2, 0)
