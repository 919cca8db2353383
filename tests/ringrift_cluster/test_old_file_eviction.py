"""A node with real files keeps old games while it has room, and deletes no more of them than it must."""

from __future__ import annotations

import asyncio
import dataclasses
import hashlib
import os
import random
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from executors.agent.artifacts.eviction import FileDoesNotFit
from executors.agent.artifacts.service import StorageService
from executors.agent.project_builds import ProjectBuildCache
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import HostClock
from executors.packages.environment_store import STORE_DIR
from statemachine.commands.artifacts import AddHolder
from statemachine.settings import Retention
from statemachine.types import Needs
from tests.support.champions import playing
from tests.support.old_files import build_cluster_with_old_games, promote_until_one_champion_is_old
from tests.support.state_machine import CONFIG, add_work, change_setting, digest_of, games_file, run_work
from tests.support.storage_nodes import StorageNode, StorageSite, connect_storage_nodes

FILE_BYTES = 1_000
#: Files of 10 games, of which the newest six fill three windows.
FILES = 10


@asynccontextmanager
async def store_games(root: Path, quota_bytes: int = 0) -> AsyncIterator[tuple[StorageSite, StorageNode, list[str]]]:
    async with connect_storage_nodes(root) as (site, _):
        cluster = playing(window_growth_percent=0)
        cluster.apply_steps(change_setting("retention", Retention()))
        contents = [bytes([number]) * FILE_BYTES for number in range(FILES)]
        digests = [hashlib.sha256(data).hexdigest() for data in contents]
        for number, digest in enumerate(digests):
            output = replace(games_file(f"g{number}", 10), digest=digest, size_bytes=FILE_BYTES)
            cluster.apply_steps(*run_work(add_work(f"g{number}", config=CONFIG), games=10, outputs=(output,)))
        site.cluster.machine = cluster.machine
        node = site.node("store", "storage", quota_bytes=quota_bytes)
        for data in contents:
            node.blobs.add(data)
        await node.storage.inventory.reconcile()
        yield site, node, digests


def assert_remaining(site: StorageSite, node: StorageNode, digests: list[str]) -> None:
    listed = {digest for digest, row in site.cluster.state.artifacts.items() if row.kind == "games"}
    assert listed == node.blobs.digests() == set(digests)


@pytest.mark.parametrize(("quota_files", "deleted"), [(20, 0), (12, 1), (10, 2), (3, 4)])
def test_a_quota_costs_only_the_oldest_games_beyond_the_windows(tmp_path: Path, quota_files: int, deleted: int) -> None:
    async def go() -> None:
        async with store_games(tmp_path, quota_files * FILE_BYTES) as (site, node, digests):
            for _ in range(3):
                await node.storage.evictor.evict()
            assert_remaining(site, node, digests[deleted:])

    asyncio.run(go())


def test_old_games_give_way_to_a_new_file_only_if_it_then_fits(tmp_path: Path) -> None:
    async def go() -> None:
        async with store_games(tmp_path, 20 * FILE_BYTES) as (site, node, digests):
            with pytest.raises(FileDoesNotFit):
                await node.storage.evictor.make_room_for_file(digest_of("huge"), 15 * FILE_BYTES)
            assert_remaining(site, node, digests)
            await node.storage.evictor.make_room_for_file(digest_of("large"), 11 * FILE_BYTES)
            assert_remaining(site, node, digests[1:])
            async with node.storage.evictor.free_space_for_writers():
                await node.blobs.free_quota_for_file(13 * FILE_BYTES)
            assert_remaining(site, node, digests[3:])

    asyncio.run(go())


def simulate_disk(monkeypatch: pytest.MonkeyPatch, node: StorageNode, free_bytes: int) -> None:
    """Give the node a disk of 100 files, on which it wants the space of 5 files free."""

    def count_used_bytes() -> int:
        return node.blobs.used_bytes + node.blobs.working_copies.idle_bytes

    capacity_bytes = count_used_bytes() + free_bytes

    def measure(_: Path) -> SimpleNamespace:
        return SimpleNamespace(total=100 * FILE_BYTES, free=capacity_bytes - count_used_bytes())

    monkeypatch.setattr(shutil, "disk_usage", measure)


@pytest.mark.parametrize(("free_files", "deleted"), [(5, 0), (3, 2), (0, 4)])
def test_a_filling_disk_costs_only_the_missing_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free_files: int, deleted: int
) -> None:
    async def go() -> None:
        async with store_games(tmp_path) as (site, node, digests):
            simulate_disk(monkeypatch, node, free_files * FILE_BYTES)
            for _ in range(3):
                await node.storage.evictor.evict()
            assert_remaining(site, node, digests[deleted:])

    asyncio.run(go())


@pytest.mark.parametrize(("is_idle", "deleted"), [(True, 0), (False, 2)])
async def test_an_idle_environment_goes_before_the_games(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_idle: bool, deleted: int
) -> None:
    async with store_games(tmp_path) as (site, node, digests):
        floor = FreeSpaceThreshold(0, 0)
        builds = ProjectBuildCache(
            tmp_path / "projects", disk=site.pool, clock=HostClock(), boot_id="", disk_floor=floor
        )
        (environment := tmp_path / STORE_DIR / ("a" * 20)).mkdir(parents=True)
        os.utime(environment, (0, 0) if is_idle else (4e9, 4e9))
        store = dataclasses.replace(node.store, projects=builds)
        storage = StorageService(store, node.replica_client, HostClock(), random.Random(0))
        await storage.inventory.reconcile()
        simulate_disk(monkeypatch, node, 3 * FILE_BYTES)
        measure = shutil.disk_usage

        def add_freed_space(path: Path) -> SimpleNamespace:
            usage = measure(path)
            return SimpleNamespace(total=usage.total, free=usage.free + (0 if environment.exists() else 2 * FILE_BYTES))

        monkeypatch.setattr(shutil, "disk_usage", add_freed_space)
        await storage.evictor.evict()
        assert environment.exists() is not is_idle
        assert_remaining(site, node, digests[deleted:])


def test_working_copies_of_old_games_go_before_the_games(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def go() -> None:
        async with store_games(tmp_path) as (site, node, digests):
            (job_dir := tmp_path / "job").mkdir()
            sources_by_copy = {job_dir / digest: node.blobs.path_for_digest(digest) for digest in digests}
            for copy, source in sources_by_copy.items():
                shutil.copy(source, copy)
            node.blobs.working_copies.record_job_copies(job_dir, sources_by_copy, {})
            node.blobs.working_copies.reclaim_job_copies(job_dir)
            simulate_disk(monkeypatch, node, 2 * FILE_BYTES)
            await node.storage.evictor.evict()
            assert_remaining(site, node, digests)
            assert node.blobs.working_copies.idle_bytes == 6 * FILE_BYTES

    asyncio.run(go())


def test_old_games_give_way_to_an_item_that_requires_their_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def go() -> None:
        async with store_games(tmp_path) as (site, node, digests):
            simulate_disk(monkeypatch, node, 0)
            monkeypatch.setattr("statemachine.artifacts.placement.DISK_MARGIN_PERCENT", 0)
            site.cluster.apply_commands(add_work("large", needs=Needs(disk_bytes=FILE_BYTES, peers=("store",))))
            await node.storage.evictor.evict()
            # The second file covers the rounding of the node's report.
            assert_remaining(site, node, digests[2:])

    asyncio.run(go())


def test_a_worker_releases_a_second_copy_for_an_item_that_requires_its_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def go() -> None:
        async with connect_storage_nodes(tmp_path) as (site, _):
            cluster = build_cluster_with_old_games()
            champion = promote_until_one_champion_is_old(cluster)
            site.cluster.machine = cluster.machine
            worker = site.node("worker")
            # The name of a file is its digest, and the digest of this champion is that of its name.
            worker.blobs.add(b"m0")
            await worker.storage.inventory.reconcile()
            simulate_disk(monkeypatch, worker, 0)
            await worker.storage.evictor.evict()
            assert worker.blobs.digests() == {champion}
            site.cluster.apply_commands(add_work("large", needs=Needs(disk_bytes=1, peers=("worker",))))
            await worker.storage.evictor.evict()
            assert (worker.blobs.digests(), site.artifact_row(champion).holders) == (set(), ("a",))

    asyncio.run(go())


def test_old_games_give_way_to_a_directory_that_a_job_has_produced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = tmp_path / "state"
    state.mkdir()
    (state / "weights").write_bytes(bytes(3 * FILE_BYTES))

    async def go() -> None:
        async with store_games(tmp_path) as (site, node, digests), node.storage.evictor.free_space_for_writers():
            simulate_disk(monkeypatch, node, FILE_BYTES)
            await node.blobs.make_room_for_archives([state / "weights", tmp_path / "missing"])
            assert_remaining(site, node, digests)
            await node.blobs.make_room_for_archives([state])
            assert_remaining(site, node, digests[2:])

    asyncio.run(go())


def test_a_full_node_deletes_no_file_that_another_storage_node_has(tmp_path: Path) -> None:
    async def go() -> None:
        async with store_games(tmp_path, FILES * FILE_BYTES) as (site, node, digests):
            site.node("large", "storage")
            site.cluster.apply_commands(*(AddHolder(digest, "large") for digest in digests))
            await node.storage.evictor.evict()
            assert site.cluster.state.artifacts.keys() >= set(digests)
            assert len(node.blobs.digests()) == 8

    asyncio.run(go())


def test_a_worker_keeps_no_copy_of_old_games(tmp_path: Path) -> None:
    async def go() -> None:
        async with store_games(tmp_path) as (site, node, digests):
            worker = site.node("worker")
            for number in range(FILES):
                worker.blobs.add(bytes([number]) * FILE_BYTES)
            await worker.storage.inventory.reconcile()
            for each in (worker, node):
                await each.storage.evictor.release_cached_old_files()
            assert worker.blobs.digests() == set(digests[4:])
            assert_remaining(site, node, digests)

    asyncio.run(go())
