"""A node fetches the model of its next self-play job while its current job runs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import asdict, replace

from executors.agent.artifacts.prefetch import list_models_to_prefetch
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.jobs import ReportJob
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import AddWork4, PlaceWork
from statemachine.origins import build_pipeline_origin
from statemachine.schema.artifacts import STORE
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Input, Needs
from tests.ringrift_cluster.small_files.test_prefetch import OPTIONS, prefetch_files
from tests.support import state_machine as sm
from tests.support.storage_nodes import StorageSite, run_storage_maintenance
from tests.support.waiting import wait_until_async

NEEDS = Needs(cpu_slots=0)
STAGE = Stage(sm.TEMPLATE, needs=NEEDS)


def queue_selfplay_of_new_model(site: StorageSite) -> str:
    """Queue the pipeline's item behind a user's item with another file, and return the digest of the model."""
    holder = site.node("holder")
    model, users_file = holder.create_artifact(bytes(600), "data"), holder.create_artifact(bytes(1), "data")
    item = sm.add_work("next", inputs=(Input("model", model),))
    site.cluster.apply_commands(
        sm.define_template(),
        sm.change_setting(f"config/{sm.CONFIG}", GameConfig(STAGE, Selfplay(STAGE), Training(STAGE), Gate(STAGE))),
        sm.add_work("users-item", inputs=(Input("model", users_file),)),
        AddWork4(**asdict(item), origin=build_pipeline_origin(Purpose.SELFPLAY)),
    )
    return model


def start_job(site: StorageSite, work: str = "current", config: str = sm.CONFIG, actual: str = "running") -> None:
    state = site.cluster.state
    placement = PlaceWork(work=work, peer="worker", incarnation=state.peers["worker"].incarnation)
    site.cluster.apply_commands(sm.add_work(work, config=config, needs=NEEDS), placement)
    job = state.jobs[state.work[work].job]
    site.cluster.apply_commands(ReportJob(job.job, job.fence, actual))


async def test_the_model_arrives_while_the_previous_job_runs(site: StorageSite) -> None:
    model = queue_selfplay_of_new_model(site)
    worker, idle = site.node("worker", options=OPTIONS), site.node("idle", options=OPTIONS)
    start_job(site)
    async with run_storage_maintenance(worker, idle):
        await wait_until_async(lambda: "worker" in site.artifact_row(model).holders)
    assert (worker.blobs.digests(), idle.blobs.digests()) == ({model}, set())


@pytest.mark.parametrize(("quota_bytes", "file_count"), [(650, 0), (700, 1)])
async def test_a_model_is_prefetched_only_if_it_fits(site: StorageSite, quota_bytes: int, file_count: int) -> None:
    queue_selfplay_of_new_model(site)
    worker = site.node("worker", quota_bytes=quota_bytes, options=OPTIONS)
    start_job(site)
    await prefetch_files(worker)
    assert worker.blobs.file_count == file_count


@pytest.mark.parametrize("reason", ["held", "draining", "another job waits"])
async def test_a_needless_or_obstructive_download_is_omitted(site: StorageSite, reason: str) -> None:
    model = queue_selfplay_of_new_model(site)
    site.node("worker")
    start_job(site)
    assert list_models_to_prefetch(site.cluster.state, "worker") == [model]
    commands: dict[str, Command] = {"held": AddHolder(model, "worker"), "draining": DrainPeer("worker", True)}
    if reason in commands:
        site.cluster.apply_commands(commands[reason])
    else:
        start_job(site, "second", actual="starting")
    assert list_models_to_prefetch(site.cluster.state, "worker") == []


async def test_the_model_of_another_config_is_not_prefetched(site: StorageSite) -> None:
    queue_selfplay_of_new_model(site)
    site.node("worker")
    start_job(site, config="other")
    assert list_models_to_prefetch(site.cluster.state, "worker") == []


async def test_a_model_that_only_the_bucket_has_is_prefetched(site: StorageSite) -> None:
    async def stream_model() -> AsyncIterator[bytes]:
        yield bytes(600)

    bucket = SimpleNamespace(name=f"{STORE}bucket", open=lambda *_: nullcontext((0, stream_model())))
    model = queue_selfplay_of_new_model(site)
    worker = site.node("worker", options=OPTIONS, object_store=bucket)
    start_job(site)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(site.cluster.state.artifacts, model, replace(site.artifact_row(model), holders=(bucket.name,)))
        await prefetch_files(worker)
    assert worker.blobs.digests() == {model}
