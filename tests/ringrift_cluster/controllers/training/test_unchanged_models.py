"""A training job that succeeds without a new model neither stops the loop nor stays unexplained."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.work_items import RETRY_AFTER_MS
from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from statemachine.commands.jobs import CompleteJob
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.types import Output
from tests.support.staged_pipelines import StatefulPipeline
from tests.support.state_machine import change_setting


class UnchangedModels(StatefulPipeline):
    """A pipeline whose last stage returns the champion."""

    def result(self, job: Job) -> CompleteJob:
        if job.work_type != "pack":
            return super().result(job)
        champion = self.state.artifacts[self.state.index.champions[self.key]]
        return CompleteJob(
            job.job, job.fence, outputs=(Output("model", champion.digest, champion.size_bytes, "model"),)
        )

    def list_exports(self) -> list[str]:
        items = self.state.work.values()
        return [item.work for item in items if item.spec.work_type == "pack" and item.status is WorkStatus.COMPLETED]


def test_training_continues_with_the_next_games_after_an_unchanged_model():
    fleet = UnchangedModels(score=0)
    fleet.run_until(lambda: len(fleet.list_exports()) == 3)
    assert fleet.state.now_ms < RETRY_AFTER_MS


def test_an_unchanged_model_is_reported_and_trained_again_after_a_change_of_the_config():
    fleet = UnchangedModels(score=0)
    config = fleet.state.configs()[fleet.key]
    queue_training = fleet.policies.pop("training")
    fleet.run_until(
        lambda: fleet.key in fleet.state.totals and fleet.state.totals[fleet.key].games >= config.training.games_between
    )
    stopped = replace(config, selfplay=replace(config.selfplay, stock=0))
    fleet.apply(change_setting(f"config/{fleet.key}", stopped))
    fleet.run_until(lambda: not fleet.state.index.group("selfplay", fleet.key))
    fleet.policies["training"] = queue_training
    fleet.run_until(fleet.list_exports)
    fleet.run_round()
    assert "g0" in find_stage_obstacle(fleet.state, fleet.key, "training").cause
    assert not fleet.state.index.unique.get(f"training/{fleet.key}")

    fleet.apply(change_setting(f"config/{fleet.key}", replace(stopped, weight=11)))
    fleet.run_until(lambda: len(fleet.list_exports()) == 2)
