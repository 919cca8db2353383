"""File distribution, upload and download between nodes, with real transfers over loopback."""

from __future__ import annotations

import asyncio
import os
import random
from pathlib import Path

import pytest

from executors.storage.fetch import FetchFailed, FetchTimeouts
from ringrift_cluster.client import AsyncClient, NotFound, Refused
from ringrift_cluster.client.operations.files import PIECE_BYTES
from statemachine.artifacts import replication
from statemachine.commands.artifacts import RequestSync
from statemachine.commands.peers import DrainPeer
from statemachine.settings import Artifacts
from tests.support.storage_nodes import RULES, StorageSite, run_storage_maintenance, run_storage_test
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


# --- copies on storage nodes ----------------------------------------------------------------------------------------


def test_a_storage_node_fetches_what_is_planned_for_it(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 60_000)
        worker, one, two = made.node("w"), made.node("s1", "storage"), made.node("s2", "storage")
        games, model = worker.create_artifact(b"games"), worker.create_artifact(b"weights", "model")
        async with run_storage_maintenance(worker, one, two):
            await wait_until_async(lambda: set(made.artifact_row(model).holders) == {"w", "s1", "s2"})
            await wait_until_async(lambda: len(made.artifact_row(games).holders) == 2)
        assert one.blobs.path(model) is not None
        assert worker.storage.status().sent == 0

    run_storage_test(tmp_path, go)


def test_unreachable_node_uploads_its_files_to_a_storage_node(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 100)
        hidden, storage, reader = made.node("hidden", reachable=False), made.node("s", "storage"), made.node("r")
        data = os.urandom(2_500_000)
        hidden.storage.replicator._sender._piece_bytes = 1_000_000
        digest = hidden.create_artifact(data)
        async with run_storage_maintenance(hidden, storage):
            assert (await reader.fetch(digest)).read_bytes() == data
            await wait_until_async(lambda: hidden.storage.status().sent)
        assert made.artifact_row(digest).holders == ("hidden", "s")
        assert (hidden.storage.status().sent, storage.storage.status().sent) == (1, 0)
        assert not list((tmp_path / "s" / "partial").glob("push-*"))

    run_storage_test(tmp_path, go)


def test_a_failed_fetch_is_reported_only_if_the_unreachable_holder_does_not_push(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")

    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 60_000)
        hidden, storage = made.node("hidden", reachable=False), made.node("s", "storage")
        digest = hidden.create_artifact(b"games")
        rules = Artifacts()
        await storage.storage.replicator.replicate_next_batch(rules, push_immediately=False)
        assert storage.transfers.backoff.remaining_backoff_s("hidden") > 0
        assert storage.storage.status().last_error == ""
        assert "event=copy_waits" not in caplog.text

        monkeypatch.setattr("executors.agent.artifacts.replication.PUSH_GRACE_S", 0.0)
        await storage.storage.replicator.replicate_next_batch(rules, push_immediately=False)
        assert f"event=copy_waits digest={digest}" in caplog.text
        assert digest in storage.storage.status().last_error

    run_storage_test(tmp_path, go)


def test_a_node_that_has_left_one_file_to_be_sent_is_sent_the_next_at_once(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 100)
        hidden, storage = made.node("hidden", reachable=False), made.node("s", "storage")
        first = hidden.create_artifact(b"games")
        async with run_storage_maintenance(hidden, storage):
            await wait_until_async(lambda: "s" in made.artifact_row(first).holders)
            made.set_artifact_rules(RULES % 3_600_000)
            second = hidden.create_artifact(b"more games")
            await wait_until_async(lambda: "s" in made.artifact_row(second).holders)

    run_storage_test(tmp_path, go)


def test_interrupted_upload_resumes(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 0)
        hidden, storage = made.node("hidden", reachable=False), made.node("s", "storage")
        data = os.urandom(900_000)
        hidden.storage.replicator._sender._piece_bytes = 300_000
        digest = hidden.create_artifact(data)
        url = f"{made.url}/s/artifacts/{digest}"
        first = {"Content-Range": f"bytes 0-299999/{len(data)}"}
        assert (await made.http.put(url, content=data[:300_000], headers=first)).status_code == 202
        assert (await made.http.get(f"{url}/upload")).json() == {"received_bytes": 300_000, "stored": False}
        seen: list[str] = []
        handle = storage.app

        async def watched(scope, receive, send) -> None:  # type: ignore[no-untyped-def]
            seen.extend(value.decode() for name, value in scope["headers"] if name == b"content-range")
            await handle(scope, receive, send)

        storage.app = watched
        async with run_storage_maintenance(hidden):
            await wait_until_async(lambda: "s" in made.artifact_row(digest).holders)
        assert seen[0].startswith("bytes 300000-")
        assert storage.blobs.path_for_digest(digest).read_bytes() == data

    run_storage_test(tmp_path, go)


def test_a_sync_that_is_asked_for_happens_at_once_on_every_node(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"collect_ms": 3600000, "push_after_ms": 3600000}')
        hidden, storage = made.node("hidden", reachable=False), made.node("s", "storage")
        async with run_storage_maintenance(hidden, storage):
            await wait_until_async(
                lambda: storage.storage.status().listed_at_ms and hidden.storage.status().listed_at_ms
            )
            digest = hidden.create_artifact(b"games")
            made.cluster.apply_commands(RequestSync("by hand"))
            await wait_until_async(lambda: "s" in made.artifact_row(digest).holders)

    run_storage_test(tmp_path, go)


def test_terminating_machine_uploads_its_newest_files_in_one_pass(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication.plan_copies, "__defaults__", (0, 2))

    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"collect_ms": 3600000, "push_after_ms": 3600000}')
        hidden, _ = made.node("hidden", reachable=False), made.node("s", "storage")
        digests = [hidden.create_artifact(bytes([n])) for n in range(7)]
        hidden.storage.replicate_now()
        async with run_storage_maintenance(hidden):
            # A machine that receives repeated termination notices never reaches its next scan.
            while not all("s" in made.artifact_row(digest).holders for digest in digests):
                hidden.storage.replicate_now()
                await asyncio.sleep(0.01)

    run_storage_test(tmp_path, go)


def test_a_copy_becomes_due_whatever_part_of_the_rows_it_is_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replication.plan_copies, "__defaults__", (0, 2))

    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 300)
        hidden, _ = made.node("hidden", reachable=False), made.node("s", "storage")
        digests = [hidden.create_artifact(bytes([n])) for n in range(5)]
        async with run_storage_maintenance(hidden):
            await wait_until_async(lambda: all("s" in made.artifact_row(digest).holders for digest in digests))
            await wait_until_async(lambda: not hidden.storage.replicator._missing_since_s)

    run_storage_test(tmp_path, go)


def test_repeatedly_failing_copies_do_not_starve_other_copies(tmp_path: Path) -> None:
    rules = '{"collect_ms": 50, "manifest_age_ms": 3600000, "push_after_ms": %d, "files_per_job": 2}'

    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(rules % 3_600_000)
        hidden, worker = made.node("hidden", reachable=False), made.node("worker")
        lost, keeper = made.node("lost", "storage", reachable=False), made.node("keeper", "storage")
        held = [(hidden, hidden.create_artifact(bytes([n, 0]))) for n in range(8)]
        held += [(worker, worker.create_artifact(bytes([n, 1]))) for n in range(8)]
        plan = {copy.digest: copy.target for copy in replication.plan_copies(made.cluster.state).copies}
        fetched = [digest for node, digest in held if node is worker and plan[digest] == keeper.name]
        sent = [digest for node, digest in held if node is hidden and plan[digest] == keeper.name]
        assert min(len(held) // 2 - len(fetched), len(fetched), len(sent), 8 - len(sent)) >= 2, plan
        async with run_storage_maintenance(keeper):
            await wait_until_async(lambda: all(keeper.name in made.artifact_row(digest).holders for digest in fetched))
        made.set_artifact_rules(rules % 0)
        async with run_storage_maintenance(hidden):
            await wait_until_async(lambda: all(keeper.name in made.artifact_row(digest).holders for digest in sent))
        assert lost.blobs.digests() == set()

    run_storage_test(tmp_path, go)


# --- downloads --------------------------------------------------------------------------------------------------------


def test_a_file_is_downloaded_through_a_node_that_lacks_it(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one, two = made.node("one"), made.node("two")
        data = random.Random(1).randbytes(PIECE_BYTES + 1_000)
        digest = one.create_artifact(data, "model")
        target = tmp_path / "best.pt"
        async with run_storage_maintenance(one, two), AsyncClient(f"{made.url}/two") as client:
            assert await client.download(digest, target) == len(data)
            assert target.read_bytes() == data
            corrupt_file = tmp_path / "corrupt"
            corrupt_file.write_bytes(data[::-1])
            two.blobs.add_verified_file(corrupt_file, digest)  # The node would notice a write to its stored file.
            with pytest.raises(Refused) as refused:
                await client.download(digest, tmp_path / "broken.pt")
            assert refused.value.code == "digest_mismatch"
            with pytest.raises(NotFound):
                await client.download("ab" * 32, tmp_path / "none.pt")
        assert sorted(file.name for file in tmp_path.glob("*.p*")) == ["best.pt"]

    run_storage_test(tmp_path, go)


def test_unavailable_file_fails_with_a_descriptive_error(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        hidden, one = made.node("hidden", reachable=False), made.node("one")
        one.transfers.timeouts = FetchTimeouts(0.2, 0.2, 0.01)
        digest = hidden.create_artifact(b"x")
        with pytest.raises(FetchFailed, match="hidden"):
            await one.fetch(digest)

    run_storage_test(tmp_path, go)


# --- last copies ----------------------------------------------------------------------------------------------------


def test_a_drained_node_behind_nat_sends_its_last_copies_past_a_full_storage_node(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        nodes = made.node("leaving", reachable=False), made.node("full", "storage", quota_bytes=1), made.node("worker")
        digests = [nodes[0].create_artifact(kind.encode(), kind) for kind in ("model", "games", "checkpoint")]
        made.set_artifact_rules(RULES % 0)
        made.cluster.apply_commands(DrainPeer("leaving", True))
        async with run_storage_maintenance(*nodes):
            await wait_until_async(lambda: all("worker" in made.artifact_row(digest).holders for digest in digests))
        assert all(nodes[2].blobs.path(digest) for digest in digests)

    run_storage_test(tmp_path, go)


def test_a_last_copy_goes_to_another_node_when_its_target_fails(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.node("broken", "storage", reachable=False)
        leaving, worker = made.node("leaving"), made.node("worker")
        digest = leaving.create_artifact(b"a model", "model")
        made.set_artifact_rules(RULES % 0)
        made.cluster.apply_commands(DrainPeer("leaving", True))
        async with run_storage_maintenance(leaving, worker):
            await wait_until_async(lambda: "worker" in made.artifact_row(digest).holders)

    run_storage_test(tmp_path, go)
