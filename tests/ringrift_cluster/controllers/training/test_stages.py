"""A pipeline like KataGo's under the real controllers: a shuffle, training with state, and an export."""

from __future__ import annotations

from itertools import pairwise

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.artifacts.training_needs import find_model_to_continue_training
from statemachine.commands.artifacts import DropHolder, RegisterArtifact, RemoveArtifacts
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import PromoteModel
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.schema.models import ModelStatus
from statemachine.settings import Retention
from statemachine.types import Evidence, Output
from tests.support.staged_pipelines import TEMPLATES, Pipeline
from tests.support.state_machine import change_setting, digest_of


def test_training_continues_from_its_state_although_every_candidate_is_rejected() -> None:
    fleet = Pipeline(score=0)
    fleet.run_until(lambda: len(fleet.trained()) == 5)
    models = fleet.trained()

    assert {model.status for model in models[:-1]} == {ModelStatus.REJECTED}
    assert "state" not in fleet.inputs(models[0].work)
    for previous, model in pairwise(models):
        inputs = fleet.inputs(model.work)
        assert (inputs["state"], inputs["init"]) == (previous.state, previous.digest)
        assert [name for name in inputs if name.startswith("data")] == [f"data-000{n}-{n}.bin" for n in range(3)]
        assert fleet.inputs(f"{model.work}-pack") == {"weights": digest_of(f"{model.work} 1")}
    last = models[-1].work
    assert int(fleet.state.work[f"{last}-shuffle"].spec.params["positions_seen"]) == 20 * int(
        fleet.state.work[last].spec.params["games_seen"]
    )
    assert fleet.stored_states() == {model.state for model in models[-2:]}
    assert digest_of(f"{models[0].work} 1") not in fleet.state.artifacts
    readers = {item.spec.work_type for item in fleet.state.work.values() if "state" in fleet.inputs(item.work)}
    assert readers == {"training"}


def test_retention_keeps_the_model_of_each_stored_state() -> None:
    fleet = Pipeline(score=0)
    fleet.apply(change_setting("retention", Retention(rejected_models=0)))
    fleet.run_until(lambda: [model.status for model in fleet.trained()] == [ModelStatus.REJECTED] * 4)
    fleet.run_policies()
    fleet.run_policies()
    models = fleet.trained()

    assert [model.digest in fleet.state.artifacts for model in models] == [False, False, True, True]
    for previous, model in pairwise(models):
        assert fleet.inputs(model.work)["init"] == previous.digest


class ManyCheckpoints(Pipeline):
    """A pipeline in which each training job leads to three models."""

    def result(self, job: Job) -> CompleteJob:
        if job.work_type != "pack":
            return super().result(job)
        outputs = tuple(Output(f"epoch_{n}", digest_of(f"{job.work} epoch {n}"), 10, "model") for n in (8, 9, 10))
        return CompleteJob(job.job, job.fence, outputs=outputs)


@pytest.mark.parametrize(("has_state", "score"), [(True, 0), (False, 4)])
def test_training_starts_from_the_last_of_several_checkpoints(has_state: bool, score: int) -> None:
    fleet = ManyCheckpoints(score)
    if not has_state:
        fleet.apply(change_setting("template/fit", replace(TEMPLATES["fit"], argv=("fit", "{each:data}"), state=False)))
    fleet.run_until(lambda: len(fleet.trained()) == 9)
    first, second, third = fleet.trained()[::3]

    for previous, model in ((first, second), (second, third)):
        assert fleet.inputs(model.work)["init"] == digest_of(f"{previous.work}-pack epoch 10")
    assert {second.state, third.state} <= fleet.stored_states()


def test_training_falls_back_if_its_state_is_removed_or_lost_and_restarts_from_an_imported_champion() -> None:
    fleet = Pipeline(score=0)
    fleet.run_until(lambda: len(fleet.trained()) == 2)
    first, second = fleet.trained()
    fleet.apply(RegisterArtifact(digest_of("imported"), 1, "model", fleet.key, "node-0"))
    assert find_model_to_continue_training(fleet.state, fleet.key) == second

    assert first.state
    assert second.state
    fleet.apply(*(DropHolder(second.state, holder) for holder in fleet.names))
    assert find_model_to_continue_training(fleet.state, fleet.key) == first
    fleet.apply(RemoveArtifacts(digests=(second.state,), reason="it contains NaN"))
    assert find_model_to_continue_training(fleet.state, fleet.key) == first
    champion = fleet.state.index.champions[fleet.key]
    fleet.apply(PromoteModel(fleet.key, digest_of("imported"), champion, Evidence("operator", note="stronger")))
    assert find_model_to_continue_training(fleet.state, fleet.key) is None


def test_a_branch_forks_the_state_of_the_champion_which_is_retained() -> None:
    fleet = Pipeline(score=4)
    fleet.run_until(lambda: fleet.state.totals.get(fleet.key) and fleet.state.totals[fleet.key].promotions)
    fleet.score = lambda work: 2 if work.startswith("watch") else 4 if "random" in work or "validation" in work else 0
    champion = fleet.state.models[fleet.state.index.champions[fleet.key]]
    fleet.run_until(lambda: len(fleet.trained()) == 5)
    assert champion.state in fleet.stored_states()

    branch, positions = f"{fleet.key}.fork", fleet.state.totals[fleet.key].positions
    fleet.apply(StartBranches((BranchSpec(branch=branch, parent=fleet.key, group="fork"),)))
    fleet.run_until(lambda: fleet.trained(branch))
    work = fleet.trained(branch)[0].work
    assert fleet.inputs(work)["state"] == champion.state
    assert int(fleet.state.work[f"{work}-shuffle"].spec.params["positions_seen"]) >= positions


def test_the_state_is_kept_and_no_training_starts_while_the_export_waits() -> None:
    fleet = Pipeline(score=0)
    fleet.run_until(lambda: fleet.state.totals.get(fleet.key) and fleet.state.totals[fleet.key].training_jobs)
    for _ in range(40):
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if job.work_type != "pack":
                fleet.finish_job(job)
    assert fleet.state.totals[fleet.key].untrained_game_count >= fleet.state.configs()[fleet.key].training.games_between
    assert (len(fleet.stored_states()), fleet.trained(), queue_training(fleet.state)) == (1, [], [])


def test_a_new_leader_queues_the_export_that_its_predecessor_did_not() -> None:
    fleet = Pipeline(score=0)
    del fleet.policies["training"]
    fleet.run_until(lambda: queue_training(fleet.state))
    *queued, export = queue_training(fleet.state)
    fleet.apply(*queued)
    assert queue_training(fleet.state) == [export]
    fleet.policies["training"] = queue_training
    fleet.run_until(fleet.trained)


@pytest.mark.parametrize(("score", "alerts"), [(0, True), (2, False)])
def test_without_a_gate_every_model_is_promoted_and_rated_and_a_regression_alerts(score: int, alerts: bool) -> None:
    fleet = Pipeline(score, promote="always")
    fleet.run_until(lambda: len(fleet.trained()) == 4)
    assert [model.status for model in fleet.trained()[:3]] == ["former", "former", "champion"]
    assert not fleet.state.gauntlets
    assert any(alarm.kind == "regression" for alarm in find_state_alerts(fleet.state)) == alerts


def test_an_uploaded_state_never_expires() -> None:
    fleet = Pipeline(score=0)
    fleet.apply(RegisterArtifact(digest_of("upload"), 1, TRAINING_STATE, fleet.key, "node-0"))
    assert fleet.stored_states() == {digest_of("upload")}
