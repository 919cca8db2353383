"""Suspect GPUs."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.options import AgentOptions
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.gpu.health import (
    MIN_FAILED_ITEMS,
    SLOW_SCANS,
    GpuFailure,
    SuspectedGpuFault,
    SuspectGpuTracker,
    find_gpus_causing_failures,
)
from executors.machine.gpu.nvml import NvmlScanner
from executors.machine.gpu.xids import CATALOG, DrainDuration, _parse_xid_range, get_advice_for_xid_error
from executors.machine.host import detect_apple_gpu
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.types import Beat, Gpu, JobProgress, Needs, PeerFacts
from tests.executors.agents import build_python_template
from tests.executors.agents import run_agent_node as agent
from tests.executors.nvml import Driver
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    complete_job,
    define_template,
    fail_job,
    given,
    join_node,
    start_job,
)
from tests.support.waiting import wait_until_async


def test_xid_marks_a_gpu_suspect_until_the_cluster_knows() -> None:
    suspects = SuspectGpuTracker()
    suspects.record_xid_event("GPU-0", 79)
    assert suspects.suspicions["GPU-0"].reason.startswith("xid 79: ")
    assert get_advice_for_xid_error(79).text in suspects.suspicions["GPU-0"].reason
    suspects.clear_suspicion("GPU-0")
    suspects.clear_suspicion("GPU-0")
    assert suspects.suspicions == {}


@pytest.mark.parametrize(
    ("xids", "drain"),
    [
        ((8, 13, 31, 32, 43, 45, 63, 69, 94, 100, 154), DrainDuration.NONE),
        ((48, 62, 64, 74, 79, 95, 109, 119, 149), DrainDuration.FOR_A_WHILE),
        ((54, 78), DrainDuration.UNTIL_LIFTED),
        ((0, 56, 61, 9999), DrainDuration.FOR_A_WHILE),
    ],
)
def test_an_xid_drains_a_gpu_when_nvidia_says_that_it_needs_more_than_a_new_start_of_the_program(
    xids: tuple[int, ...], drain: DrainDuration
) -> None:
    for xid in xids:
        suspects = SuspectGpuTracker()
        suspects.record_xid_event("GPU-0", xid)
        assert [doubt.until_lifted for doubt in suspects.suspicions.values()] == {
            DrainDuration.NONE: [],
            DrainDuration.FOR_A_WHILE: [False],
            DrainDuration.UNTIL_LIFTED: [True],
        }[drain], xid


def test_less_severe_suspicion_does_not_replace_a_more_severe_one() -> None:
    suspects = SuspectGpuTracker()
    suspects.record_xid_event("GPU-0", 54)
    suspects.record_xid_event("GPU-0", 79)
    suspects.mark_gpus_suspect({"GPU-0": "cuda"})
    for _ in range(SLOW_SCANS):
        suspects.record_clock_throttling("GPU-0", "power brake")
    assert suspects.suspicions["GPU-0"].until_lifted


def test_every_xid_has_one_advice() -> None:
    listed = [xid for _, _, numbers in CATALOG for part in numbers.split() for xid in _parse_xid_range(part)]
    assert len(listed) == len(set(listed))


def test_sustained_clock_throttling_marks_a_gpu_suspect() -> None:
    suspects = SuspectGpuTracker()
    for _ in range(SLOW_SCANS - 1):
        suspects.record_clock_throttling("GPU-0", "power brake")
    suspects.record_clock_throttling("GPU-0", "")
    for _ in range(SLOW_SCANS - 1):
        suspects.record_clock_throttling("GPU-0", "power brake")
    assert not suspects.suspicions
    suspects.record_clock_throttling("GPU-0", "power brake")
    assert "power brake" in suspects.suspicions["GPU-0"].reason


def grant(work: str, gpus: tuple[str, ...] = ("gpu0",), at_ms: int = 5_000) -> Job:
    return Job(
        job=f"{work}.1", work=work, work_type="t", config="", peer="a", incarnation=1, fence=1, desired=Desired.STOP,
        actual=Actual.FAILED, granted_at_ms=at_ms, lease_ms=1, renewed_at_ms=0, needs=Needs(), timeout_ms=0, gpus=gpus,
    )  # fmt: skip


def test_items_that_fail_over_cuda_in_a_row_with_no_success_in_between_are_compared() -> None:
    suspects = SuspectGpuTracker()
    for n in range(MIN_FAILED_ITEMS):
        assert not suspects.list_repeated_failures_by_gpu()
        suspects.record_job_outcome(grant(f"w{n}", ("gpu0", "gpu1")), "run", succeeded=False, has_cuda_error=True)
        suspects.record_job_outcome(grant("by", ("gpu1",)), "run", succeeded=True, has_cuda_error=False)
        suspects.record_job_outcome(grant("stopped"), "run", succeeded=False, has_cuda_error=False)
    assert suspects.list_repeated_failures_by_gpu() == {
        "gpu0": tuple(GpuFailure(f"w{n}", "run", 5_000) for n in range(MIN_FAILED_ITEMS))
    }
    assert not suspects.suspicions
    suspects.mark_gpus_suspect({"gpu0": "cuda: it"})
    assert (suspects.suspicions, suspects.list_repeated_failures_by_gpu()) == (
        {"gpu0": SuspectedGpuFault("cuda: it", max_drain_ms=120_000)},
        {},
    )


def test_the_drain_for_failed_jobs_doubles_until_a_job_succeeds() -> None:
    suspects, drains_ms = SuspectGpuTracker(), []
    for has_succeeded in (False, False, False, True):
        suspects.record_job_outcome(grant("w"), "run", succeeded=has_succeeded, has_cuda_error=not has_succeeded)
        suspects.mark_gpus_suspect({"gpu0": "cuda: it"})
        drains_ms.append(suspects.suspicions["gpu0"].max_drain_ms)
        suspects.clear_suspicion("gpu0")
    assert drains_ms == [120_000, 240_000, 480_000, 120_000]


def test_one_item_that_fails_again_and_again_says_nothing_about_the_device() -> None:
    suspects = SuspectGpuTracker()
    for _ in range(10):
        suspects.record_job_outcome(grant("w"), "run", succeeded=False, has_cuda_error=True)
    assert not suspects.list_repeated_failures_by_gpu()


def fleet() -> StateMachineCluster:
    return given(define_template("run"), define_template("other"), join_node("a", gpus=2), join_node("b", gpus=1))


def on_gpu(cluster: StateMachineCluster, work: str, peer: str, gpu: str, program: str = "run") -> None:
    cluster.apply_steps(
        add_work(work, template=program, needs=Needs(gpus=1)), assign_work(work, peer, gpus=(gpu,)), start_job(work)
    )


def blamed(cluster: StateMachineCluster, *templates: str) -> dict[str, str]:
    failures = tuple(GpuFailure(f"f{n}", name, 1_000) for n, name in enumerate(templates))
    return find_gpus_causing_failures(cluster.state, "a", {"gpu0": failures})


def test_a_program_that_fails_on_other_gpus_as_well_is_to_blame_and_no_device() -> None:
    for peer, gpu in (("a", "gpu1"), ("b", "gpu0")):
        for error_class in ("cuda", "user"):
            cluster = fleet()
            on_gpu(cluster, "w", peer, gpu)
            cluster.apply_steps(fail_job("w", error_class))
            assert not blamed(cluster, "run", "run", "run")
            assert not blamed(cluster, "run", "other", "other")


def test_a_device_is_to_blame_when_its_programs_work_on_other_gpus_meanwhile() -> None:
    for peer, gpu in (("a", "gpu1"), ("b", "gpu0")):
        cluster = fleet()
        on_gpu(cluster, "w", peer, gpu)
        assert not blamed(cluster, "run", "run", "run"), "it has only been started there"
        job = cluster.job("w")
        counted = JobProgress(job.job, job.fence, {"games": 1})
        cluster.apply_steps(RecordHeartbeats((Beat(peer, 1, progress=(counted,)),)))
        assert "f0, f1, f2" in blamed(cluster, "run", "run", "run")["gpu0"]
        cluster.apply_steps(complete_job("w"))
        assert blamed(cluster, "run", "run", "run")
        assert not blamed(cluster, "other", "other", "other")


def test_what_happened_on_the_same_device_or_before_says_nothing_of_other_devices() -> None:
    cluster = fleet()
    on_gpu(cluster, "w", "a", "gpu0")
    cluster.apply_steps(complete_job("w"))
    assert not blamed(cluster, "run", "run", "run")
    on_gpu(cluster, "v", "b", "gpu0")
    cluster.apply_steps(complete_job("v"))
    late = tuple(GpuFailure(f"f{n}", "run", cluster.now_ms + 1) for n in range(3))
    assert not find_gpus_causing_failures(cluster.state, "a", {"gpu0": late})


def test_a_device_on_which_several_programs_fail_is_to_blame_when_nothing_can_be_compared() -> None:
    cluster = given(join_node("a", gpus=1))
    assert not blamed(cluster, "run", "run", "run")
    assert blamed(cluster, "run", "run", "other")
    assert not find_gpus_causing_failures(cluster.state, "a", {})


BROKEN = "raise SystemExit('RuntimeError: CUDA error: device-side assert triggered')"


@pytest.mark.system
async def test_a_template_with_a_bug_drains_no_gpu_until_it_works_on_another(tmp_path: Path, driver: Driver) -> None:
    """Real programs fail on a GPU; their results on other GPUs determine whether this GPU is drained."""
    looking = AgentOptions(upkeep_every_s=0.05, tick_s=0.1, disk_floor=FreeSpaceThreshold(0.0, 0))

    driver.plays("device uuid=GPU-0", "device uuid=GPU-1")
    async with agent(tmp_path / "n", options=looking, gpus=NvmlScanner()) as one:
        cluster, suspects = one.cluster, one.agent.gpu_monitor.suspects
        cluster.change_setting("template/broken", build_python_template(BROKEN))
        for n in range(MIN_FAILED_ITEMS):
            cluster.add_work(f"w{n}", "broken", needs=Needs(gpus=1))
            job = cluster.place_work(f"w{n}", "n1", ("GPU-0",))
            await wait_until_async(lambda job=job: cluster.state.jobs[job.job].actual is Actual.FAILED)
            assert cluster.state.jobs[job.job].error_class == "user"
        await wait_until_async(suspects.list_repeated_failures_by_gpu)
        assert not cluster.state.peers["n1"].gpu_drains
        cluster.apply_commands(
            JoinPeer("n2", 1, "boot-n2", "worker", "http://n2:1", PeerFacts(gpus=(Gpu("GPU-9", "x", 1),)))
        )
        cluster.add_work("well", "broken", needs=Needs(gpus=1))
        job = cluster.place_work("well", "n2", ("GPU-9",))
        cluster.apply_commands(CompleteJob(job.job, job.fence, {"games": 1}))
        await wait_until_async(lambda: cluster.state.peers["n1"].gpu_drains)
        (drain,) = cluster.state.peers["n1"].gpu_drains
        assert (drain.gpu, "w0, w1, w2" in drain.reason) == ("GPU-0", True)


GIB = 1 << 30


def test_an_apple_machine_has_one_gpu_that_shares_its_memory_and_others_have_none() -> None:
    (gpu,) = detect_apple_gpu("Darwin", "arm64", "Apple M2 Pro", 32 * GIB)
    assert (gpu.uuid, gpu.name, gpu.memory_bytes) == ("MPS-0", "Apple M2 Pro MPS", 24 * GIB)
    assert detect_apple_gpu("Darwin", "arm64", "", GIB)[0].name == "Apple MPS"
    assert detect_apple_gpu("Darwin", "x86_64", "Intel", GIB) == detect_apple_gpu("Linux", "aarch64", "", GIB) == ()
