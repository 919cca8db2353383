"""A node stays within its quota and keeps the last copy of a file, with real transfers over loopback."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from statemachine.commands import decode_command
from statemachine.commands.artifacts import AddHolder, DropHolder, ReleaseHolder
from tests.support.storage_nodes import RULES, StorageSite, run_storage_maintenance, run_storage_test
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


def test_eviction_is_lru_and_keeps_the_last_copy(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 60_000)
        keeper, small = made.node("keeper", "storage"), made.node("small", quota_bytes=2_500)
        old, older, only, pinned = (bytes([n]) * 1_000 for n in range(4))
        digests = {data[:1]: small.create_artifact(data) for data in (old, older, only, pinned)}
        for data in (old, older, pinned):
            keeper.create_artifact(data)
        for age, data in ((10, pinned), (8, only), (5, older), (1, old)):
            path = small.blobs.path_for_digest(digests[data[:1]])
            os.utime(path, (path.stat().st_atime, path.stat().st_mtime - age))
        await asyncio.to_thread(small.blobs.measure_used_bytes)
        # Disable replication so that the only copy is not duplicated before the eviction.
        made.set_artifact_rules('{"copies": {"default": 0}, "collect_ms": 3600000}')
        with small.blobs.pin_files([digests[pinned[:1]]]):
            async with run_storage_maintenance(small):
                await wait_until_async(lambda: small.storage.status().evicted == 2)
        assert small.blobs.digests() == {digests[only[:1]], digests[pinned[:1]]}
        assert made.artifact_row(digests[only[:1]]).holders == ("small",)
        assert made.artifact_row(digests[older[:1]]).holders == ("keeper",)

    run_storage_test(tmp_path, go)


def test_two_nodes_that_evict_the_same_file_at_once_leave_one_copy(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"copies": {"default": 0}}')
        nodes = [made.node(name, quota_bytes=10) for name in "ab"]
        (digest,) = {node.create_artifact(bytes(1_000)) for node in nodes}
        for node in nodes:
            await asyncio.to_thread(node.blobs.measure_used_bytes)
        async with run_storage_maintenance(*nodes):
            await wait_until_async(lambda: sum(node.storage.status().evicted for node in nodes) == 1)
            await wait_until_async(
                lambda: all(node.storage.evictor._refused_until_s or node.storage.status().evicted for node in nodes)
            )
        (left,) = made.artifact_row(digest).holders
        assert [node.name for node in nodes if node.blobs.path(digest)] == [left]

    run_storage_test(tmp_path, go)


def test_the_last_copy_stays_also_when_its_row_does_not_name_it(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"copies": {"default": 0}}')
        one = made.node("one", quota_bytes=10)
        digest = one.create_artifact(b"x" * 100)
        await asyncio.to_thread(one.blobs.measure_used_bytes)
        proposed = made.cluster.propose

        async def withdrawn(commands):  # type: ignore[no-untyped-def]
            if (
                isinstance(decode_command(commands[0]), ReleaseHolder)
                and "one" in made.artifact_row(digest).holders
                and not asked
            ):
                made.cluster.apply_commands(DropHolder(digest, "one"))
            asked.extend(type(decode_command(command)) for command in commands)
            return await proposed(commands)

        asked: list[type] = []
        made.cluster.propose = withdrawn  # type: ignore[method-assign]
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: digest in one.storage.evictor._refused_until_s)
        assert asked[:3] == [ReleaseHolder, AddHolder, ReleaseHolder]
        assert one.blobs.path(digest) is not None

    run_storage_test(tmp_path, go)


def test_a_file_that_is_stored_again_while_it_is_released_stays(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"copies": {"default": 0}}')
        one, other = made.node("one", quota_bytes=10), made.node("other")
        digest = one.create_artifact(b"x" * 100)
        other.create_artifact(b"x" * 100)
        await asyncio.to_thread(one.blobs.measure_used_bytes)
        proposed = made.cluster.propose
        source = tmp_path / "again"
        source.write_bytes(b"x" * 100)

        async def meanwhile(commands):  # type: ignore[no-untyped-def]
            results = await proposed(commands)
            if isinstance(decode_command(commands[0]), ReleaseHolder):
                one.blobs.add_local_file(source)
                one.blobs.quota_bytes = 0
            return results

        made.cluster.propose = meanwhile  # type: ignore[method-assign]
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: not one.blobs.quota_bytes and "one" in made.artifact_row(digest).holders)
        assert one.blobs.path(digest) is not None

    run_storage_test(tmp_path, go)


def test_a_full_storage_node_says_so_and_takes_nothing_more(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 0)
        worker, full = made.node("w"), made.node("s", "storage", quota_bytes=1_500)
        full.create_artifact(bytes(1_000))
        await asyncio.to_thread(full.blobs.measure_used_bytes)
        digest = worker.create_artifact(b"y" * 1_000)
        async with run_storage_maintenance(worker, full):
            await wait_until_async(lambda: digest in full.storage.status().last_error)
            await wait_until_async(lambda: "507" in worker.storage.status().last_error)
        assert made.artifact_row(digest).holders == ("w",)

    run_storage_test(tmp_path, go)
