"""Loss curves last as long as their job, up to a limit, or as long as the file of their model."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers import garbage_collection
from ringrift_cluster.extensions.autoscaler.policy import list_artifacts_blocking_termination
from statemachine.artifacts.last_copies import COPY_MS
from statemachine.commands.artifacts import DropHolder, ForgetArtifact
from statemachine.commands.jobs import FailJob, LossFile
from statemachine.commands.models import SkipCandidate
from statemachine.commands.work import CancelWork
from statemachine.settings import Retention
from statemachine.types import Input
from tests.support.replacements import address_job, create_cluster, silence_nodes
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    digest_of,
    model_file,
    start_job,
)

SHORT_RETENTION = change_setting("retention", Retention(work_ms=10_000))


def interrupt_training(work: str, config: str = CONFIG) -> tuple[Step, ...]:
    report = address_job(FailJob, f"{work}.1", "stopped", "stopped", loss_file=LossFile(digest_of(work), 100))
    return add_work(work, "training", config), assign_work(work, "a"), start_job(work), report


def list_jobs_of_expired_files(cluster: StateMachineCluster) -> list[str]:
    expired_files = garbage_collection.find_expired_artifacts(cluster.state)
    return [cluster.state.artifacts[digest].job for digest, _ in expired_files]


@pytest.mark.parametrize("config", [CONFIG, ""])
def test_curves_expire_with_their_job_unless_an_item_reads_them(config):
    cluster = create_cluster(SHORT_RETENTION, *interrupt_training("w", config), CancelWork("w", "enough"))
    assert list_jobs_of_expired_files(cluster) == []
    silence_nodes(cluster, ms=20_000)
    assert list_jobs_of_expired_files(cluster) == ["w.1"]
    cluster.apply_steps(add_work("plot", inputs=(Input("curves", digest_of("w")),)))
    assert list_jobs_of_expired_files(cluster) == []


def test_each_config_keeps_its_newest_files(monkeypatch):
    monkeypatch.setattr(garbage_collection, "MAX_LOSS_FILES", 2)
    cluster = create_cluster(*interrupt_training("other", "go"), *interrupt_training("x"), *interrupt_training("y"))
    assert list_jobs_of_expired_files(cluster) == []
    cluster.apply_steps(*interrupt_training("z"))
    assert list_jobs_of_expired_files(cluster) == ["x.1"]


def test_the_last_attempt_of_a_model_lasts_as_long_as_the_model_file(monkeypatch):
    monkeypatch.setattr(garbage_collection, "MAX_LOSS_FILES", 0)
    cluster, model = create_cluster(SHORT_RETENTION, *interrupt_training("w")), model_file("m")
    silence_nodes(cluster, ms=60_000)
    cluster.apply_steps(assign_work("w", "b"), complete_job("w", outputs=(model,), loss_file=LossFile("1" * 64, 100)))
    silence_nodes(cluster, ms=20_000)
    assert not cluster.state.jobs
    assert list_jobs_of_expired_files(cluster) == ["w.1"]
    cluster.apply_steps(SkipCandidate(CONFIG, model.digest), ForgetArtifact(model.digest))
    assert list_jobs_of_expired_files(cluster) == ["w.2", "w.1"]


@pytest.mark.parametrize("second_outputs", [(), (model_file("second"),)], ids=["without a model", "with a model"])
def test_an_item_that_reuses_an_id_does_not_displace_the_curves_of_a_model(second_outputs):
    cluster = create_cluster(SHORT_RETENTION)
    first, second = LossFile("1" * 64, 100), LossFile("2" * 64, 100)
    for file, outputs in ((first, (model_file("first"),)), (second, second_outputs)):
        cluster.apply_steps(add_work("w", "training"), assign_work("w", "a"), start_job("w"))
        failure = address_job(FailJob, "w.1", "stopped", "stopped", loss_file=file), CancelWork("w", "enough")
        cluster.apply_steps(*([complete_job("w", outputs=outputs, loss_file=file)] if outputs else failure))
        silence_nodes(cluster, ms=20_000)
    expired_digests = [digest for digest, _ in garbage_collection.find_expired_artifacts(cluster.state)]
    assert expired_digests == ([] if second_outputs else [second.digest])


def test_curves_keep_a_machine_beyond_the_budget_for_only_one_copying_period():
    cluster = create_cluster(*interrupt_training("w"))
    assert list_artifacts_blocking_termination(cluster.state, "a", over_budget=True)
    silence_nodes(cluster, ms=COPY_MS)
    assert list_artifacts_blocking_termination(cluster.state, "a", over_budget=False)
    assert not list_artifacts_blocking_termination(cluster.state, "a", over_budget=True)


def test_curves_expire_when_no_copy_remains():
    cluster = create_cluster(*interrupt_training("w"))
    silence_nodes(cluster, ms=600_000)
    assert list_jobs_of_expired_files(cluster) == []
    cluster.apply_steps(DropHolder(digest_of("w"), "a"))
    assert list_jobs_of_expired_files(cluster) == ["w.1"]
