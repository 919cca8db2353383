"""A node that lacks space deletes the files that its cluster has forgotten, and no other unlisted file."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.storage.metadata import ArtifactMetadata
from executors.storage.ownership import StoreOwnership
from executors.storage.upload import Uploader
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.schema.artifacts import SWEEP_RESULTS
from tests.support.disks import SimulatedDisk
from tests.support.storage_nodes import EAGER, StaleCluster, StorageNode, connect_storage_nodes

ROOM_BYTES = 90_000
OLD, NEW = b"o" * 46_000, b"n" * 46_000


@pytest.fixture(params=["disk", "quota"])
async def node(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[StorageNode]:
    """A storage node that has room for either `OLD` or `NEW`."""
    monkeypatch.setattr("executors.storage.writers.RESERVATION_STEP_BYTES", 0)
    async with connect_storage_nodes(tmp_path) as (site, _):
        site.node("sender")
        if request.param == "disk":
            SimulatedDisk(tmp_path / "full", ROOM_BYTES * 10 // 9).install(monkeypatch)
            node = site.node("full", "storage", options=replace(EAGER, disk_floor=FreeSpaceThreshold()))
        else:
            node = site.node("full", "storage", quota_bytes=ROOM_BYTES)
        async with node.storage.evictor.free_space_for_writers():
            yield node


async def add_forgotten_file(node: StorageNode) -> str:
    digest = node.create_artifact(OLD)
    await node.storage.inventory.write_metadata()
    node.site.cluster.apply_commands(ForgetArtifact(digest))
    return digest


async def make_room(node: StorageNode) -> bool:
    return await node.storage.evictor.evict_until_file_fits(hashlib.sha256(NEW).hexdigest(), len(NEW))


async def upload(node: StorageNode, data: bytes, *, staged: bool = False) -> str:
    sender = node.site.nodes["sender"]
    digest = sender.blobs.add(data) if staged else sender.create_artifact(data)
    copy = PlannedCopy(digest, len(data), "games", node.name, f"{node.site.url}/{node.name}", sources=())
    await Uploader(sender.transfers).send(sender.blobs.path_for_digest(digest), copy, staged=staged)
    return digest


async def test_a_download_replaces_a_forgotten_file(node: StorageNode) -> None:
    await add_forgotten_file(node)
    assert await make_room(node)
    assert node.blobs.digests() == set()


async def test_an_upload_replaces_a_copy_that_was_forgotten_just_after_it_arrived(node: StorageNode) -> None:
    node.site.cluster.apply_commands(ForgetArtifact(await upload(node, OLD)))
    digest = await upload(node, NEW)
    assert node.blobs.digests() == {digest}


@pytest.mark.parametrize("was_listed", [False, True])
@pytest.mark.parametrize("is_staged", [False, True])
async def test_an_unregistered_output_stays(node: StorageNode, was_listed: bool, is_staged: bool) -> None:
    if was_listed:
        await add_forgotten_file(node)
    digest = await upload(node, OLD, staged=True) if is_staged else node.blobs.add(OLD)
    await node.storage.inventory.reconcile()
    assert not await make_room(node)
    assert node.blobs.digests() == {digest}


async def test_a_pinned_file_stays_until_it_is_unpinned(node: StorageNode) -> None:
    digest = await add_forgotten_file(node)
    with node.blobs.pin_files([digest]):
        assert not await make_room(node)
        assert node.blobs.delete_once_listed_files([digest]) == []
    assert await make_room(node)


async def test_a_file_of_another_cluster_stays(node: StorageNode) -> None:
    digest = node.blobs.add(OLD)
    StoreOwnership(node.blobs).write_metadata(digest, ArtifactMetadata("another cluster"))
    assert not await make_room(node)
    await node.storage.inventory.reconcile()
    assert not await make_room(node)
    assert await node.storage.inventory.list_orphans() == {digest}


@pytest.mark.parametrize("is_disconnected", [False, True])
async def test_a_file_stays_if_only_a_stale_replica_lacks_it(node: StorageNode, is_disconnected: bool) -> None:
    digest = node.create_artifact(OLD)
    await node.storage.inventory.write_metadata()
    node.replica_client._replica = StaleCluster(node.site.cluster, node.name, "{}")
    node.site.cluster.is_disconnected = is_disconnected
    await node.blobs.free_quota_for_file(len(NEW))
    if not is_disconnected or not node.blobs.quota_bytes:
        assert not await make_room(node)
    assert node.blobs.digests() == {digest}


async def test_deleted_results_leave_the_disk_although_no_file_needs_the_space_yet(node: StorageNode) -> None:
    digest, unlisted_digest = node.blobs.add(b"results"), node.blobs.add(b"not reported yet")
    node.site.cluster.apply_commands(RegisterArtifact(digest, 7, SWEEP_RESULTS, "", node.name))
    await node.storage.inventory.write_metadata()
    await node.storage.evictor.free_space_of_deleted_results()
    assert node.blobs.digests() == {digest, unlisted_digest}
    node.site.cluster.apply_commands(ForgetArtifact(digest))
    await node.storage.evictor.free_space_of_deleted_results()
    assert node.blobs.digests() == {unlisted_digest}
