"""Scenarios in which a training job becomes late, although its machine sends heartbeats."""

from __future__ import annotations

from statemachine.schema.jobs import Job
from tests.simulation.cluster.directed.lost_machines import (
    start_pipeline,
    wait_for_completion,
    wait_for_job_with_copied_inputs,
    wait_for_replacement,
)
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.units import HOUR_MS


def _start_race(run: DirectedRun) -> tuple[Job, Job]:
    start_pipeline(run, gpu_nodes=3)
    run.wait_for_models(1)
    job = wait_for_job_with_copied_inputs(run)
    run.world.machines[job.peer].processes[job.job].delay(2 * HOUR_MS)
    return job, wait_for_replacement(run, job)


def overtake_late_job(run: DirectedRun) -> None:
    job, replacement = _start_race(run)
    assert wait_for_completion(run, job) == replacement.job
    run.require_new_models()
    assert run.state.index.with_lost_races == {job.peer}


def lose_replacement_of_late_job(run: DirectedRun) -> None:
    job, replacement = _start_race(run)
    del run.world.machines[replacement.peer]
    assert wait_for_completion(run, job) == f"{job.work}.3"
    assert run.state.index.with_lost_races == {job.peer}


def fail_replacement_of_late_job(run: DirectedRun) -> None:
    job, replacement = _start_race(run)
    run.agents.fail_job(run.world.machines[replacement.peer], replacement, "infrastructure", "the disk is full")
    assert wait_for_completion(run, job) == job.job
    assert not run.state.index.with_lost_races
