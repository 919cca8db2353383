"""Scenarios in which a machine is cut off for longer than the leases of its jobs."""

from __future__ import annotations

from statemachine.commands.peers import DrainPeer
from statemachine.commands.sweeps import AddLines, SweepLine
from statemachine.commands.work import AddWork, RunCommand
from statemachine.schema.jobs import Job
from statemachine.types import Needs
from tests.simulation.cluster.cloud import OFFERED_GIB
from tests.simulation.cluster.directed.lost_machines import (
    start_pipeline,
    wait_for_completion,
    wait_for_job_with_copied_inputs,
)
from tests.simulation.cluster.directed.nodes import start_autoscaling_cluster
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.sweep_lines import write_line
from tests.simulation.cluster.units import GIB, HOUR_MS, MINUTE_MS
from tests.simulation.cluster.users import REASON

OUTAGE_MINUTES = 16


def _require_result_after_outage(run: DirectedRun, job: Job, *, remaining_minutes: int) -> None:
    machine = run.world.machines[job.peer]
    process = machine.processes[job.job]
    process.delay(remaining_minutes * MINUTE_MS - process.remaining_ms)
    machine.is_cut_off = True
    run.run_for(minutes=OUTAGE_MINUTES)
    assert run.state.jobs[job.job].actual == "lost"
    machine.is_cut_off = False
    run.step()
    if run.state.jobs[job.job].actual == "lost":
        run.world.findings.report(Rule.REPLACEMENTS, f"{job.job} stays lost, although its node has returned")
    run.step()
    assert wait_for_completion(run, job) == job.job


def finish_selfplay_during_outage(run: DirectedRun) -> None:
    """Another node is free, but must not play the same games again."""
    start_pipeline(run)
    _require_result_after_outage(run, run.wait_for_running_job("selfplay"), remaining_minutes=2)


def train_through_outage(run: DirectedRun) -> None:
    start_pipeline(run)
    job = wait_for_job_with_copied_inputs(run)
    other_node = "gpu-2" if job.peer == "gpu-1" else "gpu-1"
    run.send(DrainPeer(other_node, True, REASON))
    _require_result_after_outage(run, job, remaining_minutes=OUTAGE_MINUTES + 4)
    run.send(DrainPeer(other_node, False))
    run.require_new_models()


def run_command_through_outage(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=2)
    run.send(RunCommand("run-1", ("true",), HOUR_MS, needs=Needs(gpus=1)))
    run.send(AddWork("report", "report", template="run", depends_on=("run-1",)))
    _require_result_after_outage(run, run.wait_for_running_job("command"), remaining_minutes=OUTAGE_MINUTES + 4)
    run.wait_until(lambda: run.state.work["report"].status == "completed")


def run_command_on_silent_rented_machine(run: DirectedRun) -> None:
    """The outage is longer than the lease and `idle_ms` together."""
    start_autoscaling_cluster(run)
    run.send(RunCommand("run-1", ("true",), HOUR_MS, needs=Needs(gpus=1, vram_bytes=(OFFERED_GIB - 1) * GIB)))
    _require_result_after_outage(run, run.wait_for_running_job("command"), remaining_minutes=OUTAGE_MINUTES + 4)


def run_sweep_through_outage(run: DirectedRun) -> None:
    """The other node repeats the lines of the lost shared job, but the original of the long line is ahead."""
    run.start_cluster(gpu_nodes=2)
    lines = tuple(SweepLine(number, write_line(1_800 if number == 8 else 20)) for number in range(1, 41))
    run.send(AddLines("grid", lines, HOUR_MS, needs=Needs(gpus=1)))
    runs = run.agents.lines.runs
    shared_run = run.wait_until(lambda: next((one for one in runs.values() if one.lines[-1].work == "grid-8"), None))
    assert shared_run.is_shared
    shared_run.machine.is_cut_off = True
    run.run_for(minutes=OUTAGE_MINUTES)
    assert run.state.work["grid-8"].status == "running"
    shared_run.machine.is_cut_off = False
    run.wait_until(lambda: all(run.state.work[f"grid-{line.number}"].status == "completed" for line in lines))
    assert run.state.jobs[run.state.work["grid-8"].job].peer == shared_run.machine.name


def reboot_with_finished_command(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(RunCommand("run-1", ("true",), HOUR_MS, needs=Needs(gpus=1)))
    job = run.wait_for_running_job("command")
    machine = run.world.machines[job.peer]
    machine.is_cut_off = True
    run.wait_until(lambda: not machine.processes[job.job].remaining_ms)
    machine.power_off()
    run.run_for(minutes=OUTAGE_MINUTES)
    machine.power_on()
    machine.is_cut_off = False
    run.run_for(minutes=1)
    assert wait_for_completion(run, job) == job.job


def finish_item_of_user_during_outage(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(AddWork("report", "report", template="run", needs=Needs(gpus=1)))
    _require_result_after_outage(run, run.wait_for_running_job("report"), remaining_minutes=2)


def run_item_of_user_through_outage(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(AddWork("report", "report", template="run", needs=Needs(gpus=1)))
    _require_result_after_outage(run, run.wait_for_running_job("report"), remaining_minutes=OUTAGE_MINUTES + 4)
