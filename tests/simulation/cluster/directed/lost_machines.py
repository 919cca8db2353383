"""Scenarios in which a machine is lost for good, with its jobs or its files."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.types import Needs
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import GANG_NETWORK, Machine, build_facts
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.support.state_machine import change_setting


def start_pipeline(
    run: DirectedRun, *, gpu_nodes: int = 2, gang_size: int = 1, replace_jobs: bool | None = True
) -> None:
    """Start a config that trains after one self-play job, and plays nothing else meanwhile."""
    run.start_cluster(gpu_nodes=0)
    for number in range(1, gpu_nodes + 1):
        name = f"gpu-{number}"
        run.add_node(Machine(name, build_facts(name, gpus=1, labels=(GANG_NETWORK,))))
    config = build_game_config(nodes=gang_size, promote="test", has_stages=False)
    games = config.selfplay.games_per_job
    config = replace(
        config,
        selfplay=replace(config.selfplay, ahead_games=games),
        training=replace(config.training, games_between=games),
        replace_jobs=replace_jobs,
    )
    run.send(change_setting(f"config/{SOLO_CONFIG}", config))
    run.progress.expect_models(SOLO_CONFIG)


def wait_for_job_with_copied_inputs(run: DirectedRun, work_type: str = "training") -> Job:
    """Return a running job whose item would lose no input with its node, and would therefore not be cancelled."""
    job = run.wait_for_running_job(work_type)
    digests = run.state.work[job.work].reads
    run.wait_until(lambda: all("voter" in run.state.artifacts[digest].holders for digest in digests))
    return job


def wait_for_replacement(run: DirectedRun, job: Job) -> Job:
    """Return the next job of the same item, when it runs."""
    item = run.wait_until(lambda: (row := run.state.work[job.work]).status == "running" and row.job != job.job and row)
    return run.state.jobs[item.job]


def wait_for_completion(run: DirectedRun, job: Job) -> str:
    """Wait until a job's item has completed in its first attempt, and return the job whose result counts."""
    run.wait_until(lambda: run.state.work[job.work].finished_at_ms)
    item = run.state.work[job.work]
    assert (item.status, item.attempts, item.failed_on) == ("completed", 1, ())
    return item.job


def _lose_node_of_job(run: DirectedRun, job: Job, *, max_minutes: float) -> Job:
    lost_at_ms = run.state.now_ms
    del run.world.machines[job.peer]
    replacement = wait_for_replacement(run, run.state.jobs[run.state.work[job.work].job])
    assert replacement.started_at_ms - lost_at_ms <= max_minutes * MINUTE_MS
    assert wait_for_completion(run, job) == replacement.job
    return replacement


def lose_trainer_after_checkpoint(run: DirectedRun) -> None:
    start_pipeline(run)
    job = wait_for_job_with_copied_inputs(run)
    run.wait_until(lambda: run.agents.checkpoints.saves)
    assert _lose_node_of_job(run, job, max_minutes=2).resumed


def lose_trainer_beside_long_selfplay(run: DirectedRun) -> None:
    run.start_cluster()
    config = run.add_config()
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, replace_jobs=True)))
    job = wait_for_job_with_copied_inputs(run)
    selfplay = run.wait_for_running_job("selfplay")
    process = run.world.machines[selfplay.peer].processes[selfplay.job]
    process.total_ms = process.remaining_ms = HOUR_MS
    _lose_node_of_job(run, job, max_minutes=3)


def lose_gang_member(run: DirectedRun) -> None:
    start_pipeline(run, gpu_nodes=3, gang_size=2)
    wait_for_job_with_copied_inputs(run)
    run.run_for(minutes=1)
    members = [job for job in run.state.jobs.values() if job.gang]
    _lose_node_of_job(run, run.world.rng.choice(members), max_minutes=3.5)


def lose_node_before_job_of_user_starts(run: DirectedRun) -> None:
    run.start_cluster()
    run.send(AddWork("report", "report", template="run", needs=Needs(gpus=1)))
    job = run.wait_until(lambda: run.state.jobs.get(run.state.work["report"].job))
    _lose_node_of_job(run, job, max_minutes=2)


def lose_node_with_all_selfplay(run: DirectedRun) -> None:
    """The lease is long, so that the oracle can tell a wait for it from the usual delays."""
    start_pipeline(run)
    run.send(change_setting("timing", replace(run.state.timing, lease_ms={"default": HOUR_MS})))
    job = run.wait_for_running_job("selfplay")
    del run.world.machines[job.peer]
    run.wait_for_running_job("training")


def lose_games_of_queued_training(run: DirectedRun) -> None:
    """Self-play waits for training, so the whole fleet would wait for the lost file."""
    run.start_cluster()
    config = run.add_config()
    selfplay = replace(config.selfplay, ahead_games=config.training.games_between)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, selfplay=selfplay)))
    games = run.wait_until(lambda: run.list_files("games"))[0]
    holder = run.add_holder("holder", games)
    item = run.wait_for_pending_item("training")
    run.lose_other_copies(games, holder)
    del run.world.machines[holder.name]
    job = run.wait_for_running_job("training")
    assert games in item.reads
    assert games not in run.state.work[job.work].reads
    assert job.started_at_ms - item.created_at_ms <= 3 * MINUTE_MS


def enable_replacement_while_trainer_is_lost(run: DirectedRun) -> None:
    start_pipeline(run, replace_jobs=None)
    job = wait_for_job_with_copied_inputs(run)
    run.world.machines[job.peer].is_cut_off = True
    run.run_for(minutes=4)
    assert run.state.work[job.work].job == job.job
    config = replace(run.state.stored_configs[SOLO_CONFIG], replace_jobs=True)
    run.send(change_setting(f"config/{SOLO_CONFIG}", config))
    _lose_node_of_job(run, job, max_minutes=2)
