"""Scenarios in which a machine is cut off, and returns with a job that may have been replaced."""

from __future__ import annotations

from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.types import Needs
from tests.simulation.cluster.directed.lost_machines import (
    start_pipeline,
    wait_for_completion,
    wait_for_job_with_copied_inputs,
    wait_for_replacement,
)
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import Machine, Process
from tests.simulation.cluster.scenario import SOLO_CONFIG
from tests.simulation.cluster.units import MINUTE_MS, STEP_MS
from tests.simulation.cluster.users import REASON


def _cut_off_node(run: DirectedRun, work_type: str = "training") -> tuple[Job, Machine]:
    job = wait_for_job_with_copied_inputs(run, work_type)
    machine = run.world.machines[job.peer]
    machine.is_cut_off = True
    return job, machine


def _get_process(run: DirectedRun, job: Job) -> Process:
    return run.world.machines[job.peer].processes[job.job]


def _race_with_replacement(run: DirectedRun, work_type: str, *, returns_first: bool) -> None:
    """Both programs finish, and report their results in consecutive steps."""
    start_pipeline(run)
    job, machine = _cut_off_node(run, work_type)
    replacement = wait_for_replacement(run, job)
    winner, loser = (job, replacement) if returns_first else (replacement, job)
    _get_process(run, winner).remaining_ms = 0
    machine.is_cut_off = not returns_first
    run.world.machines[replacement.peer].is_cut_off = returns_first
    run.step()
    _get_process(run, loser).remaining_ms = 0
    run.world.machines[loser.peer].is_cut_off = False
    run.step()
    assert wait_for_completion(run, job) == winner.job
    assert run.state.jobs[loser.job].actual == "stopped"
    if work_type == "training":
        assert run.state.totals[SOLO_CONFIG].training_jobs == 1
        run.require_new_models()


def return_before_training_completes(run: DirectedRun) -> None:
    _race_with_replacement(run, "training", returns_first=True)


def return_after_training_completes(run: DirectedRun) -> None:
    _race_with_replacement(run, "training", returns_first=False)


def return_before_match_completes(run: DirectedRun) -> None:
    _race_with_replacement(run, "evaluation", returns_first=True)


def return_after_match_completes(run: DirectedRun) -> None:
    _race_with_replacement(run, "evaluation", returns_first=False)


def _require_completion_without_delay(run: DirectedRun, job: Job) -> None:
    duration_ms = _get_process(run, job).total_ms
    assert wait_for_completion(run, job) == job.job
    assert run.state.now_ms - job.started_at_ms <= duration_ms + STEP_MS


def disconnect_trainer_for_two_minutes(run: DirectedRun) -> None:
    start_pipeline(run)
    job, machine = _cut_off_node(run)
    run.run_for(minutes=2)
    assert run.state.work[job.work].grants == 2
    machine.is_cut_off = False
    _require_completion_without_delay(run, job)


def return_before_replacement_is_placed(run: DirectedRun) -> None:
    start_pipeline(run)
    job, machine = _cut_off_node(run)
    other_node = "gpu-2" if job.peer == "gpu-1" else "gpu-1"
    run.send(DrainPeer(other_node, True, REASON))
    run.run_for(minutes=2)
    run.send(DrainPeer(other_node, False))
    machine.is_cut_off = False
    _require_completion_without_delay(run, job)


def reboot_node_of_replaced_job(run: DirectedRun) -> None:
    start_pipeline(run)
    job, machine = _cut_off_node(run)
    replacement = wait_for_replacement(run, job)
    machine.power_off()
    machine.power_on()
    machine.is_cut_off = False
    _require_completion_without_delay(run, replacement)


def fail_replaced_job(run: DirectedRun) -> None:
    start_pipeline(run)
    job, machine = _cut_off_node(run)
    replacement = wait_for_replacement(run, job)
    machine.is_cut_off = False
    run.agents.fail_job(machine, job, "user", "the program failed")
    _require_completion_without_delay(run, replacement)


def let_trainer_flap(run: DirectedRun) -> None:
    """Idle nodes could take more replacements than the one that each outage permits."""
    start_pipeline(run, gpu_nodes=4)
    job, machine = _cut_off_node(run)
    _get_process(run, job).delay(20 * MINUTE_MS)
    outage_count = 8
    for _ in range(outage_count):
        machine.is_cut_off = True
        run.run_for(minutes=2)
        machine.is_cut_off = False
        run.run_for(minutes=1)
    _require_completion_without_delay(run, job)
    assert 1 < run.state.work[job.work].grants <= 1 + outage_count


def disconnect_gang_member(run: DirectedRun) -> None:
    """The member returns after its gang has stopped, so the new gang continues."""
    start_pipeline(run, gpu_nodes=3, gang_size=2)
    job, machine = _cut_off_node(run)
    replacement = wait_for_replacement(run, run.state.jobs[run.state.work[job.work].job])
    machine.is_cut_off = False
    assert wait_for_completion(run, job) == replacement.job
    assert job.job not in machine.processes


def _require_wait_for_lease(run: DirectedRun, work_type: str) -> None:
    job, _ = _cut_off_node(run, work_type)
    # A program that ended by itself before its lease would hide an overlap.
    _get_process(run, job).delay(2 * job.lease_ms)
    assert wait_for_replacement(run, job).granted_at_ms >= job.started_at_ms + job.lease_ms


def disconnect_job_of_user(run: DirectedRun, unique: str = "") -> None:
    start_pipeline(run, gpu_nodes=4)
    run.send(AddWork("report", "report", config=SOLO_CONFIG, template="run", needs=Needs(gpus=1), unique=unique))
    _require_wait_for_lease(run, "report")


def disconnect_unique_job_of_user(run: DirectedRun) -> None:
    disconnect_job_of_user(run, unique="report")


def disconnect_trainer_of_existing_project(run: DirectedRun) -> None:
    start_pipeline(run, replace_jobs=None)
    _require_wait_for_lease(run, "training")


def _restart_all_voters(run: DirectedRun) -> None:
    """The cluster has no leader for two minutes. The new leader's controllers run before any heartbeat arrives."""
    world = run.world
    world.machines["voter"].power_off()
    for _ in range(2 * MINUTE_MS // STEP_MS):
        world.now_ms += STEP_MS
        for machine in world.machines.values():
            run.agents.run_programs_offline(machine)
    world.machines["voter"].power_on()
    world.cluster.restart_voters()
    world.cluster.run_controllers(world.now_ms)


def restart_voters_during_training(run: DirectedRun) -> None:
    start_pipeline(run)
    job = run.wait_for_running_job("training")
    _restart_all_voters(run)
    assert wait_for_completion(run, job) == job.job
    assert run.state.work[job.work].grants == 1


def restart_voters_during_replacement(run: DirectedRun) -> None:
    start_pipeline(run, gpu_nodes=3)
    job, machine = _cut_off_node(run)
    wait_for_replacement(run, job)
    _restart_all_voters(run)
    machine.is_cut_off = False
    assert wait_for_completion(run, job) == job.job
    assert run.state.work[job.work].grants == 2
