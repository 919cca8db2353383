"""Replication does not pause while copies are waiting, and does not spin while they fail."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import httpx
import pytest

from executors.storage import batches
from statemachine.artifacts import replication
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.peers import DrainPeer
from tests.ringrift_cluster.small_files.conftest import create_files
from tests.support.storage_nodes import EAGER, InProcessNetwork, StorageNode, StorageSite, run_storage_maintenance
from tests.support.waiting import wait_until_async

#: With these options and rules, a node that pauses once never finishes.
PATIENT = replace(EAGER, storage_every_s=3600.0)
RULES = '{"files_per_job": 2, "collect_ms": 3600000, "push_after_ms": %d}'


async def plan_first_round(node: StorageNode, *, sync: bool = False) -> None:
    await node.storage.replicator.replicate_next_batch(node.site.cluster.state.artifact_rules, push_immediately=sync)


async def finish_backlog(node: StorageNode) -> None:
    while node.storage.replicator.has_backlog:
        await node.storage.replicator.continue_backlog(node.site.cluster.state.artifact_rules)


async def test_a_backlog_is_fetched_without_a_pause_or_a_second_pass(
    site: StorageSite, network: InProcessNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    passes = Mock(wraps=replication.plan_copies)
    monkeypatch.setattr(replication, "plan_copies", passes)
    site.set_artifact_rules(RULES % 3_600_000)
    storage = site.node("s", "storage", options=PATIENT)
    digests = create_files(site.node("worker"), 9)
    async with run_storage_maintenance(storage):
        await wait_until_async(lambda: all("s" in site.artifact_row(digest).holders for digest in digests))
    assert (passes.call_count, len(network.requests)) == (1, 5)
    assert (storage.storage.status().copied, storage.storage.status().waiting) == (9, 0)


async def test_a_leaving_node_behind_nat_pushes_its_whole_backlog_before_it_stops(site: StorageSite) -> None:
    site.set_artifact_rules('{"files_per_job": 4, "copies": {"default": 0}}')
    leaving, remaining = site.node("leaving", reachable=False, options=PATIENT), site.node("remaining")
    digests = create_files(leaving, 9)
    site.cluster.apply_commands(DrainPeer("leaving", True))
    async with run_storage_maintenance(leaving):
        await leaving.storage.replicate_now_and_wait(60)
    assert remaining.blobs.digests() == set(digests)


async def test_a_backlog_of_bucket_uploads_is_finished(site: StorageSite) -> None:
    site.set_artifact_rules('{"files_per_job": 4}')
    bucket = AsyncMock()
    bucket.name = "store:bucket"
    uploader = site.node("uploader", object_store=bucket)
    digests = create_files(site.node("worker"), 9)
    await plan_first_round(uploader)
    await finish_backlog(uploader)
    assert sorted(call.args[0] for call in bucket.put.await_args_list) == sorted(digests)
    assert all(bucket.name in site.artifact_row(digest).holders for digest in digests)


async def test_each_round_follows_the_current_state(site: StorageSite) -> None:
    site.set_artifact_rules(RULES % 3_600_000)
    storage = site.node("s", "storage")
    digests = create_files(site.node("worker"), 6)
    await plan_first_round(storage)
    site.cluster.apply_commands(ForgetArtifact(digests[2]))
    await storage.storage.replicator.continue_backlog(site.cluster.state.artifact_rules)
    site.set_artifact_rules('{"copies": {"default": 0}}')
    await finish_backlog(storage)
    assert storage.blobs.digests() == {digests[0], digests[1], digests[3]}
    assert storage.storage.status().waiting == 0


async def test_failing_copies_end_the_backlog_and_others_go_first_next_time(
    site: StorageSite, network: InProcessNetwork
) -> None:
    site.set_artifact_rules(RULES % 3_600_000)
    worker, storage = site.node("worker"), site.node("s", "storage")
    digests = create_files(worker, 8)
    for digest in digests[:4]:
        worker.blobs.path_for_digest(digest).unlink()
    await plan_first_round(storage)
    await finish_backlog(storage)
    await storage.storage.replicator.replicate_new_files(site.cluster.state.artifact_rules)
    assert (network.count_requests("GET"), storage.storage.status().waiting) == (4, 8)
    await plan_first_round(storage)
    await finish_backlog(storage)
    assert storage.blobs.digests() == set(digests[4:])


async def test_files_behind_nat_do_not_end_the_backlog(site: StorageSite, network: InProcessNetwork) -> None:
    site.set_artifact_rules(RULES % 3_600_000)
    storage = site.node("s", "storage")
    storage.transfers.backoff._clock_s = lambda: 0.0
    create_files(site.node("hidden", reachable=False), 8)
    digests = create_files(site.node("worker"), 2)
    await plan_first_round(storage)
    await finish_backlog(storage)
    assert storage.blobs.digests() == set(digests)
    assert len(network.requests) == 3


async def test_silent_holders_cost_one_timeout_each_and_one_download_slot(
    site: StorageSite, network: InProcessNetwork
) -> None:
    storage = site.node("s", "storage")
    storage.transfers.backoff._clock_s = lambda: 0.0
    storage.transfers.slots = asyncio.Semaphore(2)

    async def time_out(request: httpx.Request) -> None:
        await asyncio.sleep(0)  # Lets concurrent requests start.
        assert not storage.transfers.slots.locked()
        raise httpx.ConnectTimeout("")

    network.intercept = time_out
    for name in ("first", "second"):
        create_files(site.node(name), 2)
    await plan_first_round(storage)
    assert len(network.requests) == 2


async def test_a_full_store_stays_within_its_quota_and_is_not_scanned_for_every_file(
    site: StorageSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.set_artifact_rules('{"files_per_job": 4}')
    storage = site.node("s", "storage", quota_bytes=250)
    create_files(site.node("worker"), 20)
    evictions = AsyncMock(wraps=storage.storage.evictor.evict)
    monkeypatch.setattr(storage.storage.evictor, "evict", evictions)
    await plan_first_round(storage)
    await finish_backlog(storage)
    assert (storage.blobs.used_bytes, evictions.await_count) == (200, 3)


async def test_new_files_are_planned_without_a_pass_over_the_old_ones(
    site: StorageSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker, storage = site.node("worker"), site.node("s", "storage")
    old = create_files(worker, 2)
    await plan_first_round(storage)
    plans = Mock(wraps=replication.plan_copies_of_files)
    monkeypatch.setattr(replication, "plan_copies_of_files", plans)
    monkeypatch.setattr(replication, "PLAN_ROWS", 2)
    new = create_files(worker, 3, first=2)
    for _ in range(3):
        await storage.storage.replicator.replicate_new_files(site.cluster.state.artifact_rules)
    assert [call.kwargs["digests"] for call in plans.call_args_list] == [new[:2], new[2:]]
    assert storage.blobs.digests() == {*old, *new}


async def test_a_push_starts_when_it_is_due_and_not_at_the_next_pass(site: StorageSite) -> None:
    hidden, storage = site.node("hidden", reachable=False), site.node("s", "storage")
    replicator, rules = hidden.storage.replicator, site.cluster.state.artifact_rules
    clock = replicator._clock = Mock(boot_s=lambda: 0.0)
    digest = hidden.create_artifact(b"games")
    await plan_first_round(hidden)
    await plan_first_round(storage)
    for now_s, stored in ((29.0, set()), (31.0, {digest})):
        clock.boot_s = Mock(return_value=now_s)
        await replicator.replicate_new_files(rules)
        await storage.storage.replicator.replicate_new_files(rules)
        assert (storage.blobs.digests(), storage.storage.status().waiting) == (stored, 1 - len(stored))


@pytest.mark.parametrize(
    ("is_reachable", "is_leaving", "pushes"), [(True, False, 0), (True, True, 4), (False, False, 4)]
)
async def test_files_that_the_target_is_about_to_fetch_are_pushed_only_if_it_may_fail(
    site: StorageSite, network: InProcessNetwork, is_reachable: bool, is_leaving: bool, pushes: int
) -> None:
    site.set_artifact_rules(RULES % 0)
    worker, storage = site.node("worker", reachable=is_reachable), site.node("s", "storage")
    create_files(worker, 6 if is_reachable else 4)
    await plan_first_round(storage)
    assert storage.storage.replicator.has_backlog
    worker.storage.replicator.is_leaving = is_leaving
    await plan_first_round(worker, sync=True)
    await finish_backlog(worker)
    assert network.count_requests("PUT") == worker.storage.status().sent == pushes


async def test_a_large_file_is_not_fetched_while_it_is_being_pushed(
    site: StorageSite, network: InProcessNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "SMALL_FILE_BYTES", 1)
    worker, storage = site.node("worker"), site.node("s", "storage")
    digest = worker.create_artifact(b"games")
    await site.http.put(f"{site.url}/s/artifacts/{digest}", content=b"ga", headers={"content-range": "bytes 0-1/5"})
    await plan_first_round(storage)
    await storage.storage.replicator.queue.wait_until_idle()
    assert network.count_requests("GET") == 0
    monkeypatch.setattr("executors.agent.artifacts.replication.ACTIVE_UPLOAD_S", -60.0)
    await plan_first_round(storage)
    await storage.storage.replicator.queue.wait_until_idle()
    assert storage.blobs.digests() == {digest}


async def test_a_failing_target_gets_one_request(site: StorageSite, network: InProcessNetwork) -> None:
    async def fail(request: httpx.Request) -> httpx.Response:
        await asyncio.sleep(0)  # Lets concurrent requests start.
        return httpx.Response(500)

    network.intercept = fail
    site.set_artifact_rules('{"files_per_job": 4, "push_after_ms": 0}')
    site.node("s", "storage")
    worker = site.node("worker")
    worker.transfers.backoff._clock_s = lambda: 0.0
    create_files(worker, 12)
    await plan_first_round(worker)
    await finish_backlog(worker)
    assert len(network.requests) == 1
