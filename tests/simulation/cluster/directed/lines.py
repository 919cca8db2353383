"""Scenarios in which an operator or a user could move the line of training."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.configs import ResumeConfig
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.types import Input, Needs, Scope
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.directed.training import stop_job_half_way
from tests.simulation.cluster.programs import USER_MARK
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting

BRANCH = f"{SOLO_CONFIG}.other"


def _train_branch_from_scratch(run: DirectedRun) -> None:
    run.wait_for_champion()
    run.send(StartBranches((BranchSpec(BRANCH, SOLO_CONFIG, "other", anew=True),)))
    run.wait_until(lambda: run.state.models[run.wait_for_champion(BRANCH)].generation)


def promote_branch_during_training(run: DirectedRun) -> None:
    """The parent trains without state, and does not wait for its gating matches."""
    run.start_cluster(gpu_nodes=3)
    config = build_game_config(nodes=1, promote="test", has_stages=False, keeps_state=False)
    training = replace(config.training, max_candidates=2, games_between=1)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, training=training)))
    run.progress.expect_models(SOLO_CONFIG)
    _train_branch_from_scratch(run)
    _wait_for_training_job(run, SOLO_CONFIG)
    run.send(TakeOverBranch(BRANCH, REASON))
    run.run_for(minutes=45)


def promote_branch_with_partial_model(run: DirectedRun) -> None:
    """The only job of the branch is stopped, so its model has the state from which the parent's job has started."""
    run.start_cluster(gpu_nodes=3)
    run.add_config()
    run.train_and_pause(generations=1)
    run.send(StartBranches((BranchSpec(BRANCH, SOLO_CONFIG, "other"),)))
    run.send(ResumeConfig(SOLO_CONFIG))
    parent_job = _wait_for_training_job(run, SOLO_CONFIG)
    parent_process = run.world.machines[parent_job.peer].processes[parent_job.job]
    parent_process.remaining_ms = 120 * MINUTE_MS
    inherited_model = run.wait_for_champion(BRANCH)
    stop_job_half_way(run, _wait_for_training_job(run, BRANCH))
    run.wait_until(lambda: run.wait_for_champion(BRANCH) != inherited_model)
    run.send(TakeOverBranch(BRANCH, REASON))
    parent_process.remaining_ms = 5 * MINUTE_MS
    run.run_for(minutes=45)
    run.require_new_models()


def _wait_for_training_job(run: DirectedRun, key: str) -> Job:
    def list_jobs() -> list[Job]:
        jobs = run.state.jobs.values()
        return [job for job in jobs if (job.config, job.work_type, job.actual) == (key, "training", "running")]

    run.wait_until(list_jobs)
    return list_jobs()[0]


def add_training_item_by_hand(run: DirectedRun) -> None:
    """The item has the ID of the pipeline's next item, and starts from an empty state."""
    run.start_cluster()
    run.add_config()
    run.train_and_pause(generations=2)
    name, inputs = f"training-{SOLO_CONFIG}-g3-0", (Input("init", run.wait_for_champion()),)
    item = AddWork(name, "training", SOLO_CONFIG, 50, "train", {USER_MARK: "yes"}, inputs, needs=Needs(gpus=1))
    assert run.world.request(item, Scope.SUBMIT)
    run.wait_until(lambda: run.state.work[name].finished_at_ms)
    run.send(ResumeConfig(SOLO_CONFIG))
    run.require_new_models()


def roll_back_branch_after_training(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=3)
    run.add_config()
    run.wait_until(lambda: run.state.models[run.wait_for_champion()].generation)
    _train_branch_from_scratch(run)
    run.send(TakeOverBranch(BRANCH, REASON))
    run.train_and_pause(generations=3)
    run.send(TakeBackBranch(BRANCH, REASON))
    run.train_and_pause(generations=1)


def promote_sibling_during_experiment(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=3)
    run.add_config()
    first_model, sibling = run.wait_for_champion(), f"{SOLO_CONFIG}.sibling"
    run.send(StartBranches((BranchSpec(BRANCH, SOLO_CONFIG, "other"), BranchSpec(sibling, SOLO_CONFIG, "sibling"))))
    run.wait_until(lambda: run.wait_for_champion(BRANCH) != first_model)
    run.send(TakeOverBranch(sibling, REASON))
    run.run_for(minutes=10)
    run.send(EndBranch(BRANCH, "cancelled", REASON))
    run.wait_until(lambda: not run.state.branches[BRANCH].is_comparison_due)
