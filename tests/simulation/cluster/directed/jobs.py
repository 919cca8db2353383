"""Scenarios about the placement, failure and retry of jobs."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.failed_work import find_failed_work
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.commands.jobs import StopJob
from statemachine.commands.work import AddWork, RunCommand
from statemachine.schema.jobs import Job
from statemachine.schema.work import URGENT_COMMAND_PRIORITY
from statemachine.types import Needs
from statemachine.work.shared_memory import SHARED_MEMORY
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.gpus import GpuEnvironment
from tests.simulation.cluster.machines import GANG_NETWORK, Machine, build_facts
from tests.simulation.cluster.memory_kills import kill_node_with_jobs, restart_killed_node
from tests.simulation.cluster.programs import SHUFFLE
from tests.simulation.cluster.scenario import (
    SOLO_CONFIG,
)
from tests.simulation.cluster.units import GIB, HOUR_MS
from tests.simulation.cluster.users import MISTYPED_VRAM_BYTES, REASON
from tests.support.state_machine import change_setting


def stop_running_command(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(RunCommand("run-1", ("true",), HOUR_MS))
    job = run.wait_for_running_job("command")
    run.send(StopJob(job.job, job.fence, REASON))
    run.wait_until(lambda: run.state.work[job.work].finished_at_ms)


def train_during_batch_of_commands(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.add_config()
    run.wait_for_champion()
    for number in range(40):
        run.send(RunCommand(f"run-{number}", ("true",), HOUR_MS, needs=Needs(gpus=1), priority=URGENT_COMMAND_PRIORITY))
    run.wait_for_running_job("command")
    run.wait_for_running_job("training")
    assert run.state.work["run-39"].status == "pending", "training has waited for the whole batch"


def exhaust_shared_memory(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(AddWork("report", "report", template="run", needs=Needs(gpus=1)))
    job = run.wait_for_running_job("report")
    run.agents.fail_job(run.world.machines[job.peer], job, SHARED_MEMORY, "the program ran out of shared memory")
    run.wait_until(lambda: run.state.work[job.work].finished_at_ms)


def kill_node_beside_another_job(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=0)
    run.add_node(Machine("pod", build_facts("pod", gpus=2)))
    for name in ("hungry", "innocent"):
        run.send(AddWork(name, name, template="run", needs=Needs(gpus=1)))
    run.wait_for_running_job("innocent")
    _kill_node_of_hungry_item_until_it_fails(run)
    run.wait_until(lambda: run.state.work["innocent"].status == "completed")


def kill_node_of_gang_member(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=0)
    for name in ("pod-1", "pod-2"):
        run.add_node(Machine(name, build_facts(name, gpus=1, labels=(GANG_NETWORK,))))
    run.send(AddWork("hungry", "hungry", template="run", needs=Needs(gpus=1, nodes=2)))
    _kill_node_of_hungry_item_until_it_fails(run)


def _kill_node_of_hungry_item_until_it_fails(run: DirectedRun) -> None:
    def find_running_job() -> Job | None:
        job = run.state.jobs.get(run.state.work["hungry"].job)
        return job if job and job.actual == "running" else None

    def has_failed() -> bool:
        return run.state.work["hungry"].status == "failed"

    while not has_failed():
        run.wait_until(lambda: find_running_job() or has_failed())
        if job := find_running_job():
            machine = run.world.machines[job.peer]
            kill_node_with_jobs(machine, job.job)
            run.wait_until(lambda node=job.peer: run.state.peers[node].status == "suspect")
            restart_killed_node(machine)
            run.wait_until(lambda name=job.job: run.state.jobs[name].finished_at_ms)


def submit_small_items_to_exclusive_gpu(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.world.machines["gpu-1"].gpu_environment = GpuEnvironment(single_process=True)
    for name in ("report-1", "report-2"):
        run.send(AddWork(name, "report", template="run", needs=Needs(gpus=1, vram_bytes=4 * GIB)))
    run.wait_until(lambda: all(item.status == "completed" for item in run.state.work.values()))


def train_on_gpu_with_desktop(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.world.machines["gpu-1"].gpu_environment = GpuEnvironment(desktop_bytes=2 * GIB)
    run.add_config()
    run.wait_for_champion()
    run.require_new_models()


def correct_mistyped_needs(run: DirectedRun) -> None:
    run.start_cluster()
    config = run.add_config()
    mistyped_stage = replace(config.training.stage, needs=Needs(gpus=1, vram_bytes=MISTYPED_VRAM_BYTES))
    mistyped_config = replace(config, training=replace(config.training, stage=mistyped_stage))
    run.send(change_setting(f"config/{SOLO_CONFIG}", mistyped_config))
    run.wait_for_pending_item("training")
    run.send(change_setting(f"config/{SOLO_CONFIG}", config))
    run.require_new_models()


def break_and_repair_stage(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config(has_stages=True)
    run.agents.broken_stages.add((SOLO_CONFIG, SHUFFLE))
    run.wait_until(lambda: group_into_alerts(find_failed_work(run.state)))
    run.agents.broken_stages.clear()
    run.require_new_models()
