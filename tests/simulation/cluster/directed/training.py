"""Scenarios that interrupt training."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.configs import LimitKind, NewLimit, PauseConfig, ResumeConfig
from statemachine.commands.jobs import StopJob
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.scenario import (
    RETENTION,
    SOLO_CONFIG,
)
from tests.simulation.cluster.stops import TORN_PARTIAL_FILE, TORN_SAVE
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting


def switch_off_holder_of_newest_state(run: DirectedRun) -> None:
    """The outage lasts longer than a dead node stays listed, and an older state remains reachable."""
    run.start_cluster()
    run.send(change_setting("retention", replace(RETENTION, dead_peer_ms=10 * MINUTE_MS)))
    # The gate rejects the models, because the state of a champion would be retained in any case.
    run.programs.curve.elo_gains = (-150,)
    run.add_config(promote="test")
    run.train_and_pause(generations=2)
    newest_state = run.list_files(TRAINING_STATE)[-1]
    holder = run.add_holder("holder", newest_state)
    run.lose_other_copies(newest_state, holder)
    holder.power_off()
    run.run_for(minutes=30)
    run.send(ResumeConfig(SOLO_CONFIG))
    run.run_for(minutes=40)
    holder.power_on()
    run.require_new_models()


def stop_training_half_way(run: DirectedRun) -> None:
    """The stopped job leaves a model without a state, which becomes the champion."""
    run.start_cluster()
    run.add_config()
    run.train_and_pause(generations=1)
    run.send(ResumeConfig(SOLO_CONFIG, (NewLimit(LimitKind.GENERATIONS, 1),)))
    stop_job_half_way(run, run.wait_for_running_job("training"))
    run.wait_until(lambda: SOLO_CONFIG in run.state.paused_configs)
    run.train_and_pause(generations=1)


def stop_job_half_way(run: DirectedRun, job: Job) -> None:
    process = run.world.machines[job.peer].processes[job.job]
    run.wait_until(lambda: process.remaining_ms < process.total_ms / 2)
    run.send(StopJob(job.job, job.fence, REASON))
    run.wait_until(lambda: run.state.jobs[job.job].finished_at_ms)


def stop_training_during_save(run: DirectedRun) -> None:
    """The first trainer has reported an earlier epoch, and the second has a `partial` rule for its model."""
    run.start_cluster()
    run.add_config()
    for ending in (TORN_SAVE, TORN_PARTIAL_FILE):
        run.agents.endings = (ending,)
        stop_job_half_way(run, run.wait_for_running_job("training"))
    run.require_new_models()


def retry_training_without_its_input(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    job = run.wait_for_running_job("training")
    game_file = next(digest for digest in run.list_files("games") if digest in run.state.work[job.work].reads)
    run.send(PauseConfig(SOLO_CONFIG))
    run.send(CancelWork(job.work, REASON))
    run.wait_until(lambda: run.state.jobs[job.job].finished_at_ms)
    run.send(RemoveArtifacts(REASON, (game_file,)))
    run.wait_until(lambda: not run.world.is_stored(game_file))
    run.world.cluster.apply(RetryWork(job.work))  # The fix refuses this command.
    run.send(ResumeConfig(SOLO_CONFIG))
    run.require_new_models()


def tear_checkpoint(run: DirectedRun) -> None:
    job = _train_until_checkpoint(run)
    run.agents.kill_program_while_it_saves(run.world.machines[job.peer], job, after_snapshot=True)
    run.require_new_models()


def cancel_training_after_checkpoint(run: DirectedRun) -> None:
    job = _train_until_checkpoint(run)
    run.send(CancelWork(job.work, REASON))
    run.wait_until(lambda: run.state.jobs[job.job].finished_at_ms)


def _train_until_checkpoint(run: DirectedRun) -> Job:
    run.start_cluster()
    run.add_config()
    job = run.wait_for_running_job("training")
    run.wait_until(lambda: run.agents.checkpoints.saves)
    return job


def train_while_storage_is_off(run: DirectedRun) -> None:
    """The newer states have no copy on a storage node."""
    run.start_cluster(gpu_nodes=1)
    facts = replace(build_facts("nas"), labels=("storage",))
    storage = run.add_node(Machine("nas", facts))
    run.programs.curve.elo_gains = (-150,)
    run.add_config(promote="test")
    run.train_and_pause(generations=2)
    run.wait_until(lambda: run.list_files(TRAINING_STATE)[-1] in storage.disk)
    storage.power_off()
    for _ in range(3):
        run.train_and_pause(generations=1)
    run.run_for(minutes=10)
