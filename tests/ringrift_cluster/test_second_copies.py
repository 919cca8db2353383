"""Nodes make second copies, give up those of games first, and upload to a drained voter, with real files."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.storage.upload import Uploader
from statemachine.artifacts.replication import PlannedCopy
from statemachine.artifacts.shortfall import measure_shortfall
from statemachine.commands.peers import DrainPeer
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.disks import SimulatedDisk
from tests.support.state_machine import define_game_config, define_template
from tests.support.storage_nodes import (
    EAGER,
    RULES,
    StorageNode,
    StorageSite,
    connect_storage_nodes,
    run_storage_maintenance,
)
from tests.support.waiting import wait_until_async


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[StorageSite]:
    monkeypatch.setattr("executors.storage.writers.RESERVATION_STEP_BYTES", 0)
    async with connect_storage_nodes(tmp_path) as (site, _):
        site.cluster.apply_commands(CREATE_CLUSTER)
        site.set_artifact_rules(RULES % 0)
        yield site


def store_file(used_s: int, *nodes: StorageNode, kind: str = "games") -> str:
    """Store the same 1,000 bytes on each node."""
    for node in nodes:
        digest = node.create_artifact(bytes([used_s]) * 1_000, kind)
        os.utime(node.blobs.path_for_digest(digest), (used_s, used_s))
    return digest


async def test_the_games_of_a_node_behind_nat_reach_two_voters(site: StorageSite) -> None:
    voters = [site.node(name, role="voter") for name in "abc"]
    worker = site.node("w", reachable=False)
    digests = [store_file(number, worker) for number in range(4)]
    async with run_storage_maintenance(worker, *voters):
        await wait_until_async(lambda: not measure_shortfall(site.cluster.state).digests)
    assert [sum(digest in voter.blobs.digests() for voter in voters) for digest in digests] == [2] * 4


async def test_every_page_of_files_gets_spare_copies(site: StorageSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.agent.artifacts.spare_games.PLAN_ROWS", 2)
    monkeypatch.setattr("executors.agent.artifacts.spare_games.NEWEST_ROWS", 1)
    holder, target = (site.node(name, role="voter") for name in "ab")
    digests = [store_file(number, holder) for number in range(5)]
    await target.storage.inventory.reconcile()
    await target.storage.optional_copies.fetch_spare_games()
    assert target.blobs.digests() == {*digests[:2], digests[-1]}
    await target.storage.optional_copies.fetch_spare_games()
    assert target.blobs.digests() == set(digests)


async def test_spare_copies_stop_below_the_quota_without_an_eviction_or_an_error(site: StorageSite) -> None:
    holder, small = site.node("a", role="voter"), site.node("b", role="voter", quota_bytes=4_000)
    store_file(0, holder, small, kind="records")
    for number in range(1, 6):
        store_file(number, holder)
    for _ in range(2):
        await small.storage.inventory.reconcile()
        await small.storage.optional_copies.fetch_spare_games()
        await small.storage.evictor.evict()
    status = small.storage.status()
    assert (status.fetched_files, status.evicted, status.last_error) == (2, 0, "")
    assert measure_shortfall(site.cluster.state).digests == []


@pytest.mark.parametrize("limit", ["quota", "disk"])
async def test_an_upload_displaces_spare_games_before_any_other_file(
    site: StorageSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    if limit == "disk":
        SimulatedDisk(tmp_path / "b", 5_000).install(monkeypatch)
    holder = site.node("a", role="voter")
    small = site.node("b", role="voter", quota_bytes=5_000 if limit == "quota" else 0)
    cached, last_copy = store_file(1, holder, small, kind="records"), store_file(2, small)
    pinned = store_file(3, holder, small)
    store_file(4, holder, small)
    model = holder.create_artifact(bytes(1_500), "model")
    small.blobs.measure_used_bytes()
    upload = PlannedCopy(model, 1_500, "model", "b", f"{site.url}/b", ())
    async with small.storage.evictor.free_space_for_writers():
        with small.blobs.pin_files([pinned]):
            await Uploader(holder.transfers).send(holder.blobs.path_for_digest(model), upload)
    assert small.blobs.digests() == {cached, last_copy, pinned, model}


async def test_spare_games_give_way_before_the_disk_is_low_and_do_not_return_at_once(
    site: StorageSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = SimulatedDisk(tmp_path / "b", 100_000).install(monkeypatch)
    small = site.node("b", role="voter", options=replace(EAGER, disk_floor=FreeSpaceThreshold()))
    store_file(1, site.node("a", role="voter"), small)
    await small.storage.inventory.reconcile()
    disk.other_bytes = 88_000
    await small.storage.evictor.evict()
    disk.other_bytes = 0
    await small.storage.optional_copies.fetch_spare_games()
    assert small.blobs.digests() == set()


async def test_a_file_larger_than_the_quota_displaces_no_spare_games(site: StorageSite) -> None:
    small = site.node("b", role="voter", quota_bytes=5_000)
    spare = store_file(1, site.node("a", role="voter"), small)
    async with small.storage.evictor.free_space_for_writers():
        await small.blobs.free_quota_for_file(5_001)
    assert small.blobs.digests() == {spare}


async def test_a_follower_behind_nat_fetches_the_second_copy_of_a_model_and_keeps_it(site: StorageSite) -> None:
    voter, follower = site.node("a", role="voter"), site.node("w", reachable=False)
    site.cluster.apply_commands(define_template(), define_game_config("square8_2p"))
    model = store_file(1, voter, kind="model")
    async with run_storage_maintenance(voter, follower):
        await wait_until_async(lambda: site.artifact_row(model).holders == ("a", "w"))
    os.utime(follower.blobs.path_for_digest(model), (1, 1))
    follower.blobs.quota_bytes = 1
    await follower.storage.evictor.evict()
    assert (follower.blobs.digests(), voter.storage.status().last_error) == ({model}, "")


async def test_a_drained_voter_accepts_a_push(site: StorageSite) -> None:
    voter, worker = site.node("a", role="voter"), site.node("w", reachable=False)
    site.cluster.apply_commands(DrainPeer("a", True))
    games = store_file(1, worker)
    async with run_storage_maintenance(voter, worker):
        await wait_until_async(lambda: site.artifact_row(games).holders == ("a", "w"))
