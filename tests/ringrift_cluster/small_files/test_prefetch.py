"""New games are fetched to the one node that will probably train on them, within its limits."""

from __future__ import annotations

import asyncio
import hashlib
import shutil
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from executors.agent.artifacts.prefetch import list_configs_to_prefetch, list_games_to_prefetch
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.types import SMALL_FILE_BYTES
from statemachine.commands.artifacts import AddGames
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import DrainPeer
from statemachine.schema.program_limits import MemoryCapacity, ProgramLimits
from statemachine.schema.timings import PipelineTimings
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.types import Needs
from tests.statemachine.jobs.test_size_results import SizedCluster
from tests.support import state_machine as sm
from tests.support.state_machine import CONFIG, TEMPLATE, StateMachineCluster
from tests.support.storage_nodes import EAGER, InProcessNetwork, StorageNode, StorageSite, run_storage_maintenance
from tests.support.waiting import wait_until_async

OPTIONS = replace(EAGER, disk_floor=FreeSpaceThreshold(percent=100.0, free_bytes=4_000))
STAGE = Stage(TEMPLATE)


def define_config(needs: Needs, window_games: int = 100, **fields: Any) -> ChangeSetting:
    training = Training(Stage(TEMPLATE, needs=needs), window_games=window_games)
    return sm.change_setting(f"config/{CONFIG}", GameConfig(STAGE, Selfplay(STAGE), training, Gate(STAGE), **fields))


def create_cluster(config: ChangeSetting) -> StateMachineCluster:
    nodes = sm.join_node("a"), sm.join_node("b", gpus=1), sm.join_node("c")
    return sm.given(sm.define_template(), config, *nodes, *sm.play_games("g"))


def train_on(cluster: StateMachineCluster, node: str) -> str:
    """Complete a training job on a node, and return the ID of its work item."""
    work = f"train-{len(cluster.state.models)}"
    cluster.apply_steps(
        sm.add_work(work, "training", inputs=sm.build_game_inputs("g")),
        sm.assign_work(work, node),
        sm.complete_job(work, counts={}, outputs=(sm.model_file(work),)),
    )
    return work


def list_prefetching_nodes(cluster: StateMachineCluster) -> list[str]:
    return [name for name in "abc" if list_configs_to_prefetch(cluster.state, name)]


@pytest.mark.parametrize(
    ("needs", "enabled", "trainers", "expected"),
    [
        (Needs(gpus=1), True, "", ["b"]),
        (Needs(gpus=1), False, "", []),
        (Needs(gpus=1), True, "a", ["b"]),
        (Needs(gpus=2), True, "", []),
        (Needs(), True, "", []),
        (Needs(), True, "ac", ["c"]),
        (Needs(), True, "aac", ["c"]),
    ],
)
def test_at_most_one_node_prefetches(needs: Needs, enabled: bool, trainers: str, expected: list[str]) -> None:
    cluster = create_cluster(define_config(needs, enabled=enabled))
    for node in trainers:
        train_on(cluster, node)
    assert list_prefetching_nodes(cluster) == expected


def test_prefetching_covers_the_grown_window_as_far_as_the_trainer_can_read() -> None:
    cluster = SizedCluster()
    cluster.configure(stage=Stage(TEMPLATE, needs=Needs(labels=("trainer",))))
    cluster.apply_steps(sm.join_node("trainer", labels=("trainer",)))
    state, digests = cluster.state, [cluster.add_games(200) for _ in range(10)][::-1]
    assert list_games_to_prefetch(state, "trainer", {})[0] == digests[:4]
    state.timings[CONFIG] = PipelineTimings(CONFIG, limits=ProgramLimits(memory=MemoryCapacity(300, 300, 0)))
    assert list_games_to_prefetch(state, "trainer", {})[0] == digests[:2]


def test_a_draining_node_stops_prefetching() -> None:
    cluster = create_cluster(define_config(Needs()))
    train_on(cluster, "a")
    train_on(cluster, "c")
    cluster.apply_steps(DrainPeer("c", True))
    assert list_prefetching_nodes(cluster) == ["a"]


def test_games_go_to_the_node_of_the_first_preprocessing_step() -> None:
    cluster = create_cluster(define_config(Needs(), steps=(Step("shuffle", STAGE),)))
    step = f"{train_on(cluster, 'c')}-shuffle"
    assert list_prefetching_nodes(cluster) == []
    cluster.apply_steps(*sm.run_work(sm.add_work(step, "shuffle"), counts={}))
    assert list_prefetching_nodes(cluster) == ["a"]


def add_games(node: StorageNode, count: int) -> list[str]:
    """Store files of 100 bytes with one game each, and return their digests."""
    digests = []
    for _ in range(count):
        digest = node.blobs.add(hashlib.shake_128(b"%d" % len(node.site.cluster.state.artifacts)).digest(100))
        node.site.cluster.apply_commands(AddGames(digest, 100, CONFIG, node.name, 1))
        digests.append(digest)
    return digests


def add_trainer(site: StorageSite, quota_bytes: int = 0, window_games: int = 100) -> StorageNode:
    config = define_config(Needs(cpu_slots=0, peers=("trainer",)), window_games)
    site.cluster.apply_commands(sm.define_template(), config)
    return site.node("trainer", quota_bytes=quota_bytes, options=OPTIONS)


async def prefetch_files(node: StorageNode) -> None:
    """Run one check, and wait for the copies that it has queued."""
    await node.storage.optional_copies.prefetch_files()
    await wait_until_async(lambda: not node.store.copy_queue._running)


async def test_the_window_and_new_games_are_fetched_as_they_appear(site: StorageSite) -> None:
    trainer, worker, other = add_trainer(site, window_games=3), site.node("worker"), site.node("other")
    digests = add_games(worker, 5)
    async with run_storage_maintenance(trainer, other):
        await wait_until_async(lambda: trainer.blobs.file_count == 3)
        digests += add_games(worker, 1)
        await wait_until_async(lambda: "trainer" in site.artifact_row(digests[-1]).holders)
    assert (trainer.blobs.digests(), other.blobs.digests()) == (set(digests[2:]), set())


async def test_a_prefetch_neither_evicts_nor_fetches_an_evicted_file_again(site: StorageSite) -> None:
    trainer, worker = add_trainer(site, quota_bytes=1_000), site.node("worker")
    cached = trainer.create_artifact(bytes(650), "data")
    worker.create_artifact(bytes(650), "data")
    digests = add_games(worker, 5)
    await prefetch_files(trainer)
    assert trainer.blobs.digests() == {cached, *digests[-2:]}
    trainer.transfers.unreported_fetched_files.clear()
    await trainer.storage.inventory.reconcile()
    needed = trainer.create_artifact(bytes(200), "data")
    with trainer.blobs.pin_files([cached, needed]):
        await trainer.storage.evictor.evict()
    trainer.storage.optional_copies._windows_examined_s = float("-inf")
    await prefetch_files(trainer)
    assert (trainer.storage.status().evicted, trainer.transfers.fetched_files) == (1, 2)


async def test_a_prefetch_keeps_a_margin_of_free_disk_space(site: StorageSite, monkeypatch: pytest.MonkeyPatch) -> None:
    trainer = add_trainer(site)
    digests = add_games(site.node("worker"), 5)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=5_250, total=10**6))
    await prefetch_files(trainer)
    assert trainer.blobs.digests() == set(digests[-2:])


async def test_a_failed_prefetch_is_repeated_only_after_collect_ms(
    site: StorageSite, network: InProcessNetwork
) -> None:
    trainer, worker = add_trainer(site), site.node("worker")
    (digest,) = add_games(worker, 1)
    path = worker.blobs.path_for_digest(digest)
    moved = path.rename(path.with_name("moved"))
    await prefetch_files(trainer)
    network.requests.clear()
    moved.rename(path)
    await prefetch_files(trainer)
    assert not network.requests
    trainer.storage.optional_copies._windows_examined_s -= 60
    await prefetch_files(trainer)
    assert trainer.blobs.digests() == {digest}


def add_large_game_file(node: StorageNode) -> str:
    """Store a game file that is too large for a batch."""
    digest = node.blobs.add(bytes(SMALL_FILE_BYTES + 1))
    node.site.cluster.apply_commands(AddGames(digest, SMALL_FILE_BYTES + 1, CONFIG, node.name, 1))
    return digest


async def test_a_queued_prefetch_leaves_the_download_slots_to_required_copies(site: StorageSite) -> None:
    trainer = add_trainer(site)
    digest = add_large_game_file(site.node("worker"))
    trainer.transfers.slots = asyncio.Semaphore(0)
    await prefetch_files(trainer)
    assert trainer.blobs.digests() == {digest}


@pytest.mark.parametrize("rival", ["stored", "arriving"])
async def test_a_queued_prefetch_is_dropped_if_another_file_has_taken_its_room(site: StorageSite, rival: str) -> None:
    trainer = add_trainer(site, quota_bytes=2 * SMALL_FILE_BYTES)
    add_large_game_file(site.node("worker"))
    trainer.blobs.free_quota = AsyncMock()
    await trainer.storage.optional_copies.prefetch_files()
    assert trainer.store.copy_queue._running
    if rival == "stored":
        trainer.blobs.add(b"x" * (SMALL_FILE_BYTES - 1))
    else:
        trainer.blobs.reservations.open(trainer.blobs.partial / "fetch-rival").grow(SMALL_FILE_BYTES)
    await wait_until_async(lambda: not trainer.store.copy_queue._running)
    assert (trainer.transfers.fetched_files, trainer.storage.status().last_error) == (0, "")
    trainer.blobs.free_quota.assert_not_called()
