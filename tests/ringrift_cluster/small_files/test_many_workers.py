"""Many workers that accept no connections get their files from a few voters."""

from __future__ import annotations

import asyncio
import contextlib

import httpx
import pytest

from executors.storage import limits
from executors.storage.batches import decode_batch, fetch_small_files
from executors.storage.fetch import MAX_CONNECT_TIMEOUTS, MAX_VOTER_BACKOFF_S, FetchFailed
from executors.storage.limits import PeerBackoff
from executors.storage.node_watch import NodeWatch
from executors.types import SMALL_FILE_BYTES
from ringrift_cluster.api.routes import artifacts as artifact_routes
from statemachine.commands.artifacts import AddHolder
from statemachine.queries import resolve_input
from statemachine.replica import ReplicaStatus
from statemachine.settings import Artifacts
from tests.support.storage_nodes import InProcessNetwork, StorageNode, StorageSite


@pytest.mark.system
async def test_a_holder_serves_fifty_workers_while_others_are_stalled(site: StorageSite) -> None:
    site.set_artifact_rules('{"uploads_per_holder": 1, "copies_per_holder": 1}')
    voter = site.node("voter", role="voter")
    site.node("hidden", reachable=False)
    digest = voter.create_artifact(b"weights", "model")
    site.cluster.apply_commands(AddHolder(digest, "hidden"))
    url = f"{site.url}/voter/artifacts"
    with contextlib.ExitStack() as stalled_uploads:
        for _ in range(50):
            stalled_uploads.enter_context(voter.services.files.gate.track_upload())
        responses = await asyncio.gather(*(site.http.get(f"{url}/{digest}") for _ in range(50)))
        batch = await site.http.post(f"{url}/batch", json={"digests": [digest]})
    assert {response.content for response in responses} == {b"weights"}
    assert decode_batch(batch.content) == {digest: b"weights"}


async def test_simultaneous_downloads_take_turns_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_TURN_S", 3_600)
    gate = limits.UploadLimiter()
    with contextlib.ExitStack() as cleanup:
        uploads = [cleanup.enter_context(contextlib.ExitStack()) for _ in range(limits.MAX_TURNS + 3)]
        *first_turns, aborted, following, last = (upload.enter_context(gate.queue_for_turn()) for upload in uploads)
        await asyncio.gather(*first_turns)
        assert not following.done()
        uploads[-3].close()
        uploads[0].close()
        await asyncio.wait_for(following, 60)
        assert (aborted.done(), last.done()) == (False, False)


@pytest.mark.parametrize(
    ("extra_bytes", "turn_s", "interval_s", "votes"),
    [(0, 3_600, 3_600, True), (1, 0, 3_600, True), (1, 3_600, 0, True), (1, 3_600, 3_600, False)],
    ids=["a small file needs no turn", "turns expire", "a waiting download advances", "only voters have turns"],
)
async def test_stalled_downloads_cannot_block_another(
    site: StorageSite, monkeypatch: pytest.MonkeyPatch, extra_bytes: int, turn_s: int, interval_s: int, votes: bool
) -> None:
    monkeypatch.setattr(limits, "MAX_TURN_S", turn_s)
    monkeypatch.setattr(artifact_routes, "WAITING_PIECE_INTERVAL_S", interval_s)
    voter, contents = site.node("voter", role="voter"), bytes(SMALL_FILE_BYTES + extra_bytes)
    monkeypatch.setattr(ReplicaStatus, "votes", votes)
    digest = voter.create_artifact(contents, "model")
    with contextlib.ExitStack() as stalled_uploads:
        for _ in range(50):
            stalled_uploads.enter_context(voter.services.files.gate.queue_for_turn())
        response = await asyncio.wait_for(site.http.get(f"{site.url}/voter/artifacts/{digest}"), 60)
    assert response.content == contents


async def test_a_worker_retries_at_a_busy_holder(site: StorageSite, network: InProcessNetwork) -> None:
    voter, worker = site.node("voter", role="voter"), site.node("worker", reachable=False)
    digest = voter.create_artifact(b"weights", "model")

    async def refuse_first_request(request: httpx.Request) -> httpx.Response | None:
        return httpx.Response(503, headers={"retry-after": "0"}) if len(network.requests) == 1 else None

    network.intercept = refuse_first_request
    assert (await worker.fetch(digest)).read_bytes() == b"weights"


@pytest.mark.parametrize(("field", "is_accepted"), [("copies_per_holder", False), ("uploads_per_holder", True)])
async def test_a_limit_without_effect_is_refused(site: StorageSite, field: str, is_accepted: bool) -> None:
    site.node("voter", role="voter")
    response = await site.http.put(f"{site.url}/voter/settings/artifacts", json={"value": {field: 9}})
    assert response.is_success == is_accepted
    assert (getattr(site.cluster.state.artifact_rules, field) == 9) == is_accepted


def add_worker(site: StorageSite, name: str) -> StorageNode:
    worker = site.node(name, reachable=False)
    worker.transfers.node_watch = NodeWatch(lambda: site.cluster.state)
    return worker


@pytest.mark.parametrize("is_batch", [False, True])
async def test_workers_spread_over_the_voters_and_do_not_ask_each_other(
    site: StorageSite, network: InProcessNetwork, is_batch: bool
) -> None:
    voters = [site.node(name, role="voter") for name in ("v1", "v2")]
    (digest,) = {voter.create_artifact(b"weights", "model") for voter in voters}
    for number in range(10):
        worker = add_worker(site, f"w{number}")
        if is_batch:
            await fetch_small_files(worker.transfers, [resolve_input(site.cluster.state, "", digest)])
        else:
            await worker.fetch(digest)
        site.cluster.apply_commands(AddHolder(digest, worker.name))
    assert len(network.requests) == 10
    assert all(voter.services.files.gate.sent_bytes for voter in voters)


async def test_a_worker_returns_to_its_voter_soon_although_fifty_other_holders_are_silent(
    site: StorageSite, network: InProcessNetwork
) -> None:
    digest = site.node("voter", role="voter").create_artifact(b"weights", "model")
    transfers = add_worker(site, "worker").transfers
    now_s = 0.0
    transfers.backoff = PeerBackoff(lambda: now_s)
    for _ in range(10):
        transfers.backoff.record_failure("voter")

    async def drop_packets_to_workers(request: httpx.Request) -> None:
        if not request.url.path.startswith("/voter/"):
            raise httpx.ConnectTimeout("")

    network.intercept = drop_packets_to_workers
    holders = [(name, f"{site.url}/{name}") for name in ("voter", *map(str, range(50)))]
    with pytest.raises(FetchFailed):
        await transfers.fetch_file_without_retry(digest, 7, holders)
    now_s += MAX_VOTER_BACKOFF_S
    await transfers.fetch_file_without_retry(digest, 7, holders)
    assert len(set(network.requests)) == len(network.requests) == 2 * MAX_CONNECT_TIMEOUTS + 1


@pytest.mark.parametrize("is_on_voter", [False, True])
async def test_a_worker_pushes_only_the_files_that_no_voter_has(site: StorageSite, is_on_voter: bool) -> None:
    voter, _ = (site.node(name, role="voter") for name in ("v1", "v2"))
    worker = add_worker(site, "worker")
    worker.create_artifact(b"weights", "model")
    if is_on_voter:
        voter.create_artifact(b"weights", "model")
    await worker.storage.replicator.replicate_next_batch(Artifacts(push_after_ms=0), push_immediately=False)
    assert worker.storage.status().sent == (0 if is_on_voter else 2)
