"""The second copy of a job's outputs, between real stores: by upload, by a fetch from behind NAT, or in a bucket."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import httpx
import pytest

from executors.agent.artifacts import output_uploads
from executors.agent.artifacts.durable_copies import push_file_to_node
from executors.agent.artifacts.output_uploads import FETCH_SILENCE_S, PERMANENT_WAIT_S, OutputUploader
from executors.agent.artifacts.upload_history import SLOW_ATTEMPT_S
from executors.backoff import Backoff
from executors.storage.bucket_contents import BucketContents
from executors.storage.fetch import ObjectStore
from executors.storage.upload import UploadFailed
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from statemachine import queries
from statemachine.commands.jobs import CompleteJob, FailJob, StartOutputUpload, StopJob
from statemachine.commands.peers import DrainPeer, LeavePeer
from statemachine.commands.work import AddWork, CancelWork
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import OutputUpload
from statemachine.settings import Artifacts
from statemachine.types import Output
from tests.support.manual_clock import ManualClock
from tests.support.state_machine import CONFIG, TEMPLATE, define_template
from tests.support.storage_nodes import EAGER, InProcessNetwork, StorageNode, StorageSite, run_storage_maintenance
from tests.support.waiting import wait_until_async

BUCKET = "store:toy"


@pytest.fixture(autouse=True)
def retry_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output_uploads, "RETRY_BACKOFF", Backoff(0.005, 0.005))


class EndedJob:
    """A job whose outputs are in its node's store. Their upload starts immediately."""

    def __init__(
        self,
        node: StorageNode,
        kinds: tuple[str, ...] = ("model", TRAINING_STATE, "games"),
        work: str = "w",
        *,
        is_pipeline: bool = False,
    ) -> None:
        self.cluster = cluster = node.site.cluster
        self.clock = ManualClock()
        cluster.apply_commands(define_template())
        add_item = cluster.add_pipeline_work if is_pipeline else cluster.apply_commands
        add_item(AddWork(work, "task", CONFIG, template=TEMPLATE))
        self.job = cluster.place_work(work, node.name)
        self.outputs = tuple(Output(kind, node.blobs.add(kind.encode()), len(kind), kind) for kind in kinds)
        assignment = queries.Assignment(self.job, cluster.work(work), None, (), 0)
        uploader = OutputUploader(node.store, node.replica_client, self.clock, assignment)
        self.uploading = asyncio.create_task(uploader.upload_outputs(self.outputs))

    @property
    def upload(self) -> OutputUpload | None:
        return self.cluster.state.jobs[self.job.job].output_upload or None

    async def wait_for_attempts(self, count: int) -> None:
        first = len(self.cluster.commands)
        await wait_until_async(lambda: list(map(type, self.cluster.commands[first:])).count(StartOutputUpload) >= count)

    async def complete(self) -> list[tuple[str, ...]]:
        """Wait for the uploads, complete the job, and return the other holders of each output."""
        await self.uploading
        self.cluster.apply_commands(CompleteJob(self.job.job, self.job.fence, outputs=self.outputs))
        rows = (self.cluster.state.artifacts[output.digest] for output in self.outputs)
        return [tuple(holder for holder in row.holders if holder != self.job.peer) for row in rows]


@pytest.mark.parametrize("is_drained", [False, True])
@pytest.mark.parametrize(("source", "target"), [("follower", "voter"), ("voter", "voter"), ("voter", "follower")])
async def test_a_model_and_its_state_are_on_two_machines_when_their_job_completes(
    site: StorageSite, source: str, target: str, is_drained: bool
) -> None:
    other = site.node("other", role=target, reachable=target == "voter")
    site.cluster.apply_commands(DrainPeer("other", is_drained))
    async with run_storage_maintenance(other):
        job = EndedJob(site.node("trainer", role=source, reachable=source == "voter"))
        assert await job.complete() == [("other",), ("other",), ()]
        assert other.blobs.digests() == {output.digest for output in job.outputs[:2]}


async def test_a_single_machine_does_not_wait(site: StorageSite) -> None:
    job = EndedJob(site.node("trainer", role="voter"))
    assert await job.complete() == [(), (), ()]
    assert job.upload is None


@pytest.mark.parametrize("is_ephemeral", [False, True])
async def test_only_an_ephemeral_node_waits_for_games(site: StorageSite, is_ephemeral: bool) -> None:
    voter = site.node("voter", role="voter")
    job = EndedJob(site.node("player", options=replace(EAGER, ephemeral=is_ephemeral, storage_every_s=60)), ("games",))
    await job.uploading
    assert len(voter.blobs.digests()) == is_ephemeral
    assert job.upload is None


async def test_the_bucket_gets_the_files_first_and_their_records_after_the_completion(site: StorageSite) -> None:
    bucket = AsyncMock(ObjectStore)
    bucket.name = BUCKET
    bucket.list_contents.return_value = BucketContents("c1", "c1", inherited=False)
    node = site.node("trainer", role="voter", object_store=bucket)
    await node.storage._run_due_tasks(Artifacts(), is_forced=False)
    job = EndedJob(node, ("model", TRAINING_STATE))
    assert await job.complete() == [(BUCKET,), (BUCKET,)]
    await node.storage._run_due_tasks(Artifacts(), is_forced=False)
    kinds = [call.args[0].artifact.kind for call in bucket.put_metadata.await_args_list]
    assert kinds == ["file", "file", TRAINING_STATE, "model"]
    assert [call.args[0] for call in bucket.put.await_args_list] == [output.digest for output in job.outputs]


@pytest.mark.parametrize("role", ["voter", "follower"])
async def test_the_wait_for_a_full_node_is_explained_and_bounded(site: StorageSite, role: str) -> None:
    async with run_storage_maintenance(site.node("full", role=role, quota_bytes=1)):
        job = EndedJob(site.node("trainer", role="voter"))
        job.clock.advance(PERMANENT_WAIT_S - 1)
        await job.wait_for_attempts(2)
        state = site.cluster.state
        (reason,) = SchedulingExplainer(state).explain_item(state.work["w"]).reasons
        assert (reason.code, "full" in reason.detail) == ("output_upload", True)
        job.clock.advance(1)
        with pytest.raises(UploadFailed):
            await job.uploading


async def test_a_silent_follower_is_replaced_by_the_next(site: StorageSite) -> None:
    site.node("frozen")
    async with run_storage_maintenance(site.node("working")):
        job = EndedJob(site.node("trainer", role="voter"))
        await job.wait_for_attempts(1)
        job.clock.advance(FETCH_SILENCE_S)
        assert await job.complete() == [("working",), ("working",), ()]


async def test_a_bucket_that_hangs_is_given_up_and_then_avoided(site: StorageSite) -> None:
    async def hang(*_: object) -> None:
        await asyncio.Event().wait()

    bucket = AsyncMock(ObjectStore, put=AsyncMock(side_effect=hang))
    bucket.name = BUCKET
    trainer = site.node("trainer", role="voter", object_store=bucket)
    async with run_storage_maintenance(site.node("follower")):
        job = EndedJob(trainer, ("model",))
        await wait_until_async(lambda: bucket.put.call_count)
        job.clock.advance(PERMANENT_WAIT_S + 1)
        assert await job.complete() == [("follower",)]
        assert await EndedJob(trainer, (TRAINING_STATE,), "next").complete() == [("follower",)]
    assert bucket.put.call_count == 1


async def test_the_next_file_avoids_a_slow_follower(site: StorageSite) -> None:
    followers = site.node("first"), site.node("second")
    job = EndedJob(site.node("trainer", role="voter"))
    await job.wait_for_attempts(1)
    job.clock.advance(SLOW_ATTEMPT_S)
    async with run_storage_maintenance(*followers):
        assert await job.complete() == [("first",), ("second",), ()]


async def test_after_a_vain_wait_jobs_try_only_once_until_an_upload_succeeds(site: StorageSite) -> None:
    voter, trainer = site.node("voter", role="voter", quota_bytes=1), site.node("trainer")
    for name, wait_s in (("waits", PERMANENT_WAIT_S), ("tries-once", 0)):
        job = EndedJob(trainer, work=name)
        job.clock.advance(wait_s)
        with pytest.raises(UploadFailed):
            await job.uploading
    voter.blobs.quota_bytes = 0
    await EndedJob(trainer, ("model",), "succeeds").complete()
    voter.blobs.quota_bytes = 1
    job = EndedJob(trainer, (TRAINING_STATE,), "waits-again")
    await job.wait_for_attempts(2)
    voter.blobs.quota_bytes = 0
    assert await job.complete() == [("voter",)]


async def test_the_time_without_a_cluster_does_not_count(site: StorageSite) -> None:
    voter, cluster = site.node("voter", role="voter", quota_bytes=1), site.cluster
    job = EndedJob(site.node("trainer"))
    cluster.is_disconnected = True
    job.clock.advance(10 * PERMANENT_WAIT_S)
    await wait_until_async(lambda: cluster.refused_proposals)
    cluster.is_disconnected = False
    await job.wait_for_attempts(2)
    voter.blobs.quota_bytes = 0
    assert await job.complete() == [("voter",), ("voter",), ()]


@pytest.mark.parametrize("role", ["voter", "follower"])
async def test_a_cancellation_ends_the_wait(site: StorageSite, network: InProcessNetwork, role: str) -> None:
    network.intercept = lambda request: asyncio.Event().wait()
    async with run_storage_maintenance(site.node("other", role=role)):
        job = EndedJob(site.node("trainer", role="voter"))
        await wait_until_async(lambda: network.requests)
        site.cluster.apply_commands(CancelWork("w", "not needed"))
        await job.uploading
        assert not job.upload.copies


async def test_an_uploaded_output_becomes_garbage_only_when_its_job_has_failed(site: StorageSite) -> None:
    voter = site.node("voter", role="voter", options=replace(EAGER, blob_min_age_s=-1.0))
    job = EndedJob(site.node("trainer"))
    await job.uploading

    async def count_files_after_listing() -> int:
        await voter.storage.output_fetcher.check_outputs_of_other_nodes()
        await voter.storage.inventory.reconcile()
        return len(voter.blobs.digests())

    assert await count_files_after_listing() == 2
    site.cluster.apply_commands(FailJob(job.job.job, job.job.fence, "lost", "the machine is gone"))
    assert await count_files_after_listing() == 0


async def test_a_retry_checks_the_unreported_outputs_again(site: StorageSite, network: InProcessNetwork) -> None:
    voter = site.node("voter", role="voter")

    async def lose_first_file(request: httpx.Request) -> httpx.Response | None:
        if job.outputs[1].digest not in request.url.path:
            return None
        network.intercept = None
        voter.blobs.path_for_digest(job.outputs[0].digest).unlink()
        return httpx.Response(507)

    network.intercept = lose_first_file
    job = EndedJob(site.node("player", options=replace(EAGER, ephemeral=True, storage_every_s=60)), ("games", "report"))
    await job.uploading
    assert len(voter.blobs.digests()) == 2


@pytest.mark.parametrize("is_noticed", [False, True])
async def test_a_copy_is_made_again_if_its_node_is_lost_during_a_later_upload(
    site: StorageSite, network: InProcessNetwork, is_noticed: bool
) -> None:
    site.node("lost", role="voter")
    site.node("survivor")

    async def lose_voter_during_second_upload(request: httpx.Request) -> httpx.Response | None:
        if job.outputs[1].digest not in request.url.path:
            return None
        network.intercept = None
        if is_noticed:
            site.cluster.apply_commands(LeavePeer("lost", site.cluster.state.peers["lost"].incarnation))
        return httpx.Response(507)

    network.intercept = lose_voter_during_second_upload
    job = EndedJob(site.node("trainer"))
    assert await job.complete() == [("survivor",), ("survivor",), ()]


@pytest.mark.parametrize("has_lost", [False, True])
async def test_a_replaced_job_uploads_only_while_its_result_can_count(site: StorageSite, has_lost: bool) -> None:
    voter = site.node("voter", role="voter")
    ended = EndedJob(site.node("trainer"), ("model",), is_pipeline=True)
    site.cluster.replace_job(ended.job)
    site.cluster.apply_commands(StopJob(ended.job.job, ended.job.fence, "its replacement is further along"))
    if has_lost:
        site.cluster.apply_commands(CancelWork(ended.job.work))
    await ended.uploading
    assert bool(voter.blobs.digests()) != has_lost


async def test_a_small_output_takes_one_request(site: StorageSite, network: InProcessNetwork) -> None:
    site.node("voter", role="voter")
    assert await EndedJob(site.node("worker"), ("model",)).complete() == [("voter",)]
    assert len(network.requests) == 1


@pytest.mark.parametrize("is_new", [False, True])
async def test_an_upload_that_leads_back_to_its_sender_is_no_copy(site: StorageSite, is_new: bool) -> None:
    worker = site.node("worker")
    digest = worker.blobs.add(b"games")
    with pytest.raises(UploadFailed):
        await push_file_to_node(worker.store, digest, "voter", f"{site.url}/worker", staged=True, is_new=is_new)
