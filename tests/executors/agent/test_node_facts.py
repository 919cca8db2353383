from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from executors.agent import maintenance
from executors.agent.options import AgentOptions
from executors.drivers.local import LocalDriver
from executors.jobs.logs import JobLogReader
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import DiskSpace
from executors.storage.store import BlobStore
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts
from tests.executors.agent.test_gpu_monitor import LOOKING
from tests.executors.agents import run_agent_node, run_async_test
from tests.executors.machine.gpu.test_nvml import ScriptedGpus
from tests.support.memory_cluster import PATIENT
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

EAGER = AgentOptions(
    cpu_slots=3,
    labels=("fast",),
    tick_s=0.1,
    upkeep_every_s=0.05,
    progress_every_s=0.05,
    disk_floor=FreeSpaceThreshold(0.0, 0),
    blob_min_age_s=0.0,
)


def test_the_join_carries_the_facts_of_the_machine_and_its_first_gpu_scan(tmp_path: Path) -> None:
    async def go() -> None:
        async with run_agent_node(tmp_path, options=EAGER, gpus=ScriptedGpus()) as one:
            facts = one.cluster.state.peers["n1"].facts
            assert [g.uuid for g in facts.gpus] == ["GPU-0"]
            assert (facts.cpu_slots, facts.labels, facts.not_ready) == (3, ("fast",), "")

    run_async_test(go)


def test_total_and_free_memory_follow_a_changed_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.agent.node_facts.LOAD_EVERY_S", 0)

    async def go() -> None:
        async with run_agent_node(tmp_path, options=EAGER, gpus=ScriptedGpus()) as one:

            def reports_half_full(limit_bytes: int) -> bool:
                node = one.cluster.state.peers["n1"]
                return bool(node.load) and node.facts.ram_bytes == 2 * node.load.ram_free_bytes == limit_bytes

            for limit_bytes in (400_000_000, 800_000_000):
                usages = [(limit_bytes // 2, limit_bytes)]
                monkeypatch.setattr("executors.machine.cgroups.measure_cgroup_usages", Mock(return_value=usages))
                await wait_until_async(partial(reports_half_full, limit_bytes))

    run_async_test(go)


def test_reserved_core_counts_against_the_cpu_quota(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.machine.cgroups.count_usable_cores", lambda: 2)
    monkeypatch.setattr("executors.machine.host.list_cpu_cores_for_jobs", lambda reserve: tuple(range(reserve, 64)))

    async def go() -> None:
        async with run_agent_node(
            tmp_path, options=replace(EAGER, cpu_slots=None, reserve_cpus=1), gpus=ScriptedGpus()
        ) as one:
            assert one.cluster.state.peers["n1"].facts.cpu_slots == 1

    run_async_test(go)


def test_purged_file_is_deleted_and_missing_file_is_reported(tmp_path: Path) -> None:
    async def go() -> None:
        async with run_agent_node(tmp_path, options=EAGER) as one:
            cluster, blobs = one.cluster, one.agent.resources.store.blobs
            kept, forgotten, missing = (blobs.add(text) for text in (b"kept", b"forgotten", b"missing"))
            cluster.apply_commands(JoinPeer("n2", 1, "boot-n2", "worker", "http://n2:1", PeerFacts()))
            for digest in (kept, forgotten, missing):
                cluster.apply_commands(RegisterArtifact(digest, 1, "games", "", "n1"))
            cluster.apply_commands(ForgetArtifact(forgotten))
            blobs.path_for_digest(missing).unlink()
            one.agent.storage.request_storage_check()
            await wait_until_async(lambda: blobs.path(forgotten) is None)
            await wait_until_async(lambda: "n1" not in cluster.state.artifacts[missing].holders)
            assert blobs.path(kept) is not None

    run_async_test(go)


def test_a_failing_disk_stops_the_upkeep_and_not_the_agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    delete_directories = Mock(side_effect=OSError("input/output error"))
    monkeypatch.setattr(JobLogReader, "delete_old_job_directories", delete_directories)

    async def go() -> None:
        async with run_agent_node(tmp_path, options=EAGER) as one:
            await wait_until_async(lambda: delete_directories.called)
            beats = len(one.cluster.beats)
            await one.cluster.advance_until(lambda: len(one.cluster.beats) > beats)
            assert not one.task.done()

    run_async_test(go)


def test_changed_facts_are_sent_once_with_the_next_heartbeat(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Free disk space is a fact too, and other processes change it.
    monkeypatch.setattr(LocalDriver, "measure_disk_space", lambda _: (DiskSpace(GIB, GIB),))

    async def go() -> None:
        gpus = ScriptedGpus()
        async with run_agent_node(tmp_path, options=EAGER, gpus=gpus) as one:
            await one.cluster.advance_until(lambda: one.cluster.beats)
            assert all(beat.facts is None for beat in one.cluster.beats)
            one.cluster.override_status(read_only="marker")
            await wait_until_async(lambda: one.cluster.state.peers["n1"].facts.not_ready == "marker")
            told = len(one.cluster.beats)
            await one.cluster.advance_until(lambda: len(one.cluster.beats) > told + 2)
            assert sum(beat.facts is not None for beat in one.cluster.beats) == 1

    run_async_test(go)


GIB = 1 << 30


@pytest.mark.parametrize(("protected_mib", "room_mib"), [(0, 160), (100, 80)])
async def test_a_small_disk_reports_its_room_without_the_protected_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, protected_mib: int, room_mib: int
) -> None:
    monkeypatch.setattr(LocalDriver, "measure_disk_space", lambda _: (DiskSpace(180 << 20, 200 << 20),))
    monkeypatch.setattr("executors.agent.resources.BlobStore", partial(BlobStore, protected_bytes=protected_mib << 20))
    async with run_agent_node(tmp_path, PATIENT, options=replace(LOOKING, disk_floor=FreeSpaceThreshold())) as node:
        assert node.cluster.state.peers["n1"].facts.disk_free_bytes == room_mib << 20


async def test_disk_use_is_reported_only_at_a_level_that_records_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LocalDriver, "measure_disk_space", lambda _: (DiskSpace(30 * GIB, 99 * GIB, 10 * GIB),))
    monkeypatch.setattr(maintenance, "DISK_USE_REPORTS", SUPPORTED_FEATURE_LEVEL + 1)
    async with run_agent_node(tmp_path, options=EAGER) as node:
        await node.cluster.advance_until(lambda: any(beat.load for beat in node.cluster.beats))
        assert all(beat.disk_percent is None for beat in node.cluster.beats)
        monkeypatch.setattr(maintenance, "DISK_USE_REPORTS", SUPPORTED_FEATURE_LEVEL)
        await node.cluster.advance_until(lambda: node.cluster.state.peers["n1"].disk_percent == 25)
