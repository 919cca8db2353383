"""File distribution, upload, eviction and verification between nodes, with real transfers over loopback."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from executors.storage.fetch import FetchFailed, FetchTimeouts
from ringrift_cluster.client import AsyncClient, NotFound, Refused
from ringrift_cluster.client.operations.files import PIECE_BYTES
from statemachine.artifacts import replication
from statemachine.commands import decode_command
from statemachine.commands.artifacts import (
    AddHolder,
    DropHolder,
    ForgetArtifact,
    ReleaseHolder,
    ReportCorruptCopy,
    RequestSync,
)
from statemachine.commands.peers import DrainPeer
from statemachine.settings import Artifacts
from tests.support.storage_nodes import EAGER, StaleCluster, StorageSite, run_storage_maintenance, serve_storage_nodes
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

RULES = '{"collect_ms": 50, "manifest_age_ms": 100, "push_after_ms": %d}'


def run(root: Path, test: Callable[[StorageSite], Awaitable[None]], seconds: float = 40) -> None:
    async def go() -> None:
        async with serve_storage_nodes(root) as made:
            await asyncio.wait_for(test(made), seconds)

    asyncio.run(go())


def spoil(path: Path) -> None:
    path.chmod(0o644)
    path.write_bytes(b"?" + path.read_bytes()[1:])


# --- spreading ------------------------------------------------------------------------------------------------------


@pytest.mark.long("test-slow")
def test_fifty_nodes_get_one_file_and_nobody_sends_it_more_than_three_times(tmp_path: Path) -> None:
    check_spreading(tmp_path, node_count=50, size_bytes=3_000_000)


def test_a_file_spreads_over_three_hops_and_nobody_sends_it_more_than_three_times(tmp_path: Path) -> None:
    check_spreading(tmp_path, node_count=15, size_bytes=1_000_000)


def check_spreading(tmp_path: Path, node_count: int, size_bytes: int) -> None:
    async def go(made: StorageSite) -> None:
        source = made.node("source")
        nodes = [made.node(f"n{i}") for i in range(node_count)]
        digest = source.create_artifact(os.urandom(size_bytes), "model")
        made.set_artifact_rules('{"copies": {"default": 0, "model": 0}}')
        async with run_storage_maintenance(*nodes):
            paths = await asyncio.gather(*(node.fetch(digest) for node in nodes))
            await wait_until_async(lambda: len(made.artifact_row(digest).holders) == node_count + 1)
        await made.wait_until_downloads_are_counted()
        assert all(path.stat().st_size == size_bytes for path in paths)
        copies = {node.name: node.services.files.gate.sent_bytes / size_bytes for node in (source, *nodes)}
        assert copies["source"] <= 3.01
        assert max(copies.values()) <= 3.01
        assert sum(copies.values()) == pytest.approx(node_count, abs=0.01)

    run(tmp_path, go, 150)


def test_a_busy_holder_is_waited_for_and_no_failure_is_counted(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        source, other = made.node("source"), made.node("other")
        digest = source.create_artifact(b"a model")
        made.set_artifact_rules('{"uploads_per_holder": 1}')
        with source.services.files.gate.track_upload("ab" * 32):
            fetching = asyncio.create_task(other.fetch(digest))
            await wait_until_async(lambda: source.services.files.gate.refused)
            assert not fetching.done()
        assert (await fetching).read_bytes() == b"a model"
        assert other.transfers.backoff.remaining_backoff_s("source") == 0.0

    run(tmp_path, go)


def test_a_node_that_cannot_reach_the_other_holders_gets_it_from_the_busy_one(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        source, other = made.node("source"), made.node("other")
        made.node("hidden", reachable=False)
        digest = source.create_artifact(b"a model")
        made.set_artifact_rules('{"copies_per_holder": 1}')
        made.cluster.apply_commands(AddHolder(digest, "hidden"))
        with source.services.files.gate.track_upload(digest) as one:
            one.sent_bytes = 7
        assert (await other.fetch(digest)).read_bytes() == b"a model"

    run(tmp_path, go)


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

    run(tmp_path, go)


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

    run(tmp_path, go)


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

    run(tmp_path, go)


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

    run(tmp_path, go)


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

    run(tmp_path, go)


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

    run(tmp_path, go)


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

    run(tmp_path, go)


def test_a_copy_becomes_due_whatever_part_of_the_rows_it_is_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replication.plan_copies, "__defaults__", (0, 2))

    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 300)
        hidden, _ = made.node("hidden", reachable=False), made.node("s", "storage")
        digests = [hidden.create_artifact(bytes([n])) for n in range(5)]
        async with run_storage_maintenance(hidden):
            await wait_until_async(lambda: all("s" in made.artifact_row(digest).holders for digest in digests))
            await wait_until_async(lambda: not hidden.storage.replicator._missing_since_s)

    run(tmp_path, go)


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

    run(tmp_path, go)


# --- quota ----------------------------------------------------------------------------------------------------------


def test_eviction_is_lru_and_keeps_the_last_copy(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 60_000)
        keeper, small = made.node("keeper", "storage"), made.node("small", quota_bytes=2_500)
        old, older, only, pinned = (bytes([n]) * 1_000 for n in range(4))
        digests = {data[:1]: small.create_artifact(data) for data in (old, older, only, pinned)}
        for data in (old, older, pinned):
            keeper.create_artifact(data)
        for age, data in ((10, pinned), (8, only), (5, older), (1, old)):
            path = small.blobs.path_for_digest(digests[data[:1]])
            os.utime(path, (path.stat().st_atime, path.stat().st_mtime - age))
        await asyncio.to_thread(small.blobs.measure_used_bytes)
        # Disable replication so that the only copy is not duplicated before the eviction.
        made.set_artifact_rules('{"copies": {"default": 0}, "collect_ms": 3600000}')
        with small.blobs.pin_files([digests[pinned[:1]]]):
            async with run_storage_maintenance(small):
                await wait_until_async(lambda: small.storage.status().evicted == 2)
        assert small.blobs.digests() == {digests[only[:1]], digests[pinned[:1]]}
        assert made.artifact_row(digests[only[:1]]).holders == ("small",)
        assert made.artifact_row(digests[older[:1]]).holders == ("keeper",)

    run(tmp_path, go)


def test_two_nodes_that_evict_the_same_file_at_once_leave_one_copy(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"copies": {"default": 0}}')
        nodes = [made.node(name, quota_bytes=10) for name in "ab"]
        (digest,) = {node.create_artifact(bytes(1_000)) for node in nodes}
        for node in nodes:
            await asyncio.to_thread(node.blobs.measure_used_bytes)
        async with run_storage_maintenance(*nodes):
            await wait_until_async(lambda: sum(node.storage.status().evicted for node in nodes) == 1)
            await wait_until_async(
                lambda: all(node.storage.inventory._refused_until_s or node.storage.status().evicted for node in nodes)
            )
        (left,) = made.artifact_row(digest).holders
        assert [node.name for node in nodes if node.blobs.path(digest)] == [left]

    run(tmp_path, go)


def test_the_last_copy_stays_also_when_its_row_does_not_name_it(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"copies": {"default": 0}}')
        one = made.node("one", quota_bytes=10)
        digest = one.create_artifact(b"x" * 100)
        await asyncio.to_thread(one.blobs.measure_used_bytes)
        proposed = made.cluster.propose

        async def withdrawn(commands):  # type: ignore[no-untyped-def]
            if (
                isinstance(decode_command(commands[0]), ReleaseHolder)
                and "one" in made.artifact_row(digest).holders
                and not asked
            ):
                made.cluster.apply_commands(DropHolder(digest, "one"))
            asked.extend(type(decode_command(command)) for command in commands)
            return await proposed(commands)

        asked: list[type] = []
        made.cluster.propose = withdrawn  # type: ignore[method-assign]
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: digest in one.storage.inventory._refused_until_s)
        assert asked[:3] == [ReleaseHolder, AddHolder, ReleaseHolder]
        assert one.blobs.path(digest) is not None

    run(tmp_path, go)


def test_a_file_that_is_stored_again_while_it_is_released_stays(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"copies": {"default": 0}}')
        one, other = made.node("one", quota_bytes=10), made.node("other")
        digest = one.create_artifact(b"x" * 100)
        other.create_artifact(b"x" * 100)
        await asyncio.to_thread(one.blobs.measure_used_bytes)
        proposed = made.cluster.propose
        source = tmp_path / "again"
        source.write_bytes(b"x" * 100)

        async def meanwhile(commands):  # type: ignore[no-untyped-def]
            results = await proposed(commands)
            if isinstance(decode_command(commands[0]), ReleaseHolder):
                one.blobs.add_local_file(source)
                one.blobs.quota_bytes = 0
            return results

        made.cluster.propose = meanwhile  # type: ignore[method-assign]
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: not one.blobs.quota_bytes and "one" in made.artifact_row(digest).holders)
        assert one.blobs.path(digest) is not None

    run(tmp_path, go)


def test_a_full_storage_node_says_so_and_takes_nothing_more(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 0)
        worker, full = made.node("w"), made.node("s", "storage", quota_bytes=1_500)
        full.create_artifact(bytes(1_000))
        await asyncio.to_thread(full.blobs.measure_used_bytes)
        digest = worker.create_artifact(b"y" * 1_000)
        async with run_storage_maintenance(worker, full):
            await wait_until_async(lambda: digest in full.storage.status().last_error)
            await wait_until_async(lambda: "507" in worker.storage.status().last_error)
        assert made.artifact_row(digest).holders == ("w",)

    run(tmp_path, go)


# --- bad copies -----------------------------------------------------------------------------------------------------


def test_corrupt_copy_is_removed_withdrawn_and_fetched_again(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"scrub_ms": 20}')
        one, other = made.node("one"), made.node("other")
        data = os.urandom(50_000)
        digest = one.create_artifact(data)
        other.create_artifact(data)
        spoil(one.blobs.path_for_digest(digest))
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: one.storage.status().quarantined == 1)
            await wait_until_async(lambda: (one.blobs.path(digest) or other.blobs.path_for_digest("0" * 64)).exists())
            await wait_until_async(lambda: made.artifact_row(digest).holders == ("one", "other"))
        assert one.blobs.path_for_digest(digest).read_bytes() == data
        assert len(list((tmp_path / "one" / "quarantine").iterdir())) == 1

    run(tmp_path, go)


def test_corrupt_last_copy_is_withdrawn(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"scrub_ms": 20}')
        one = made.node("one")
        digest = one.create_artifact(os.urandom(50_000))
        spoil(one.blobs.path_for_digest(digest))
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: made.artifact_row(digest).holders == ())
        assert one.blobs.path(digest) is None

    run(tmp_path, go)


def test_holder_that_served_corrupt_data_verifies_and_withdraws_its_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def go(made: StorageSite) -> None:
        liar, honest, reader = made.node("liar"), made.node("honest"), made.node("reader")
        data = os.urandom(50_000)
        digest = liar.create_artifact(data)
        honest.create_artifact(data)
        spoil(liar.blobs.path_for_digest(digest))
        monkeypatch.setattr(
            reader.transfers,
            "_shuffle_holders_deterministically",
            lambda digest, holders: sorted(holders, reverse=True),
        )
        async with run_storage_maintenance(reader, liar):
            assert (await reader.fetch(digest)).read_bytes() == data
            await wait_until_async(
                lambda: made.artifact_row(digest).doubted == () and "reader" in made.artifact_row(digest).holders
            )
            await wait_until_async(lambda: liar.storage.status().quarantined == 1)
        assert "honest" in made.artifact_row(digest).holders

    run(tmp_path, go)


def test_wrongly_suspected_holder_is_cleared_by_verification(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one = made.node("one")
        digest = one.create_artifact(b"fine")
        made.cluster.apply_commands(ReportCorruptCopy(digest, "one", "somebody"))
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: made.artifact_row(digest).doubted == ())
        assert made.artifact_row(digest).holders == ("one",)

    run(tmp_path, go)


def test_a_file_is_downloaded_through_a_node_that_lacks_it(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one, two = made.node("one"), made.node("two")
        data = random.Random(1).randbytes(PIECE_BYTES + 1_000)
        digest = one.create_artifact(data, "model")
        target = tmp_path / "best.pt"
        async with run_storage_maintenance(one, two), AsyncClient(f"{made.url}/two") as client:
            assert await client.download(digest, target) == len(data)
            assert target.read_bytes() == data
            two.blobs.path_for_digest(digest).write_bytes(data[::-1])
            with pytest.raises(Refused) as refused:
                await client.download(digest, tmp_path / "broken.pt")
            assert refused.value.code == "digest_mismatch"
            with pytest.raises(NotFound):
                await client.download("ab" * 32, tmp_path / "none.pt")
        assert sorted(file.name for file in tmp_path.glob("*.p*")) == ["best.pt"]

    run(tmp_path, go)


# --- rows and directory ---------------------------------------------------------------------------------------------


def test_directory_is_reconciled_with_the_cluster_state(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 60_000)
        one = made.node("one", options=replace(EAGER, blob_min_age_s=0.0))
        missing, unnamed, stray = (
            one.create_artifact(b"missing"),
            one.create_artifact(b"unnamed"),
            made.node("two").create_artifact(b"stray"),
        )
        one.blobs.path_for_digest(missing).unlink()
        made.cluster.apply_commands(ForgetArtifact(unnamed))
        one.blobs.add(b"stray")
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: made.artifact_row(missing).holders == ())
            await wait_until_async(lambda: one.blobs.path(unnamed) is None)
            await wait_until_async(lambda: made.artifact_row(stray).holders == ("one", "two"))

    run(tmp_path, go)


def test_node_with_stale_state_deletes_no_registered_file(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one = made.node("one", options=replace(EAGER, blob_min_age_s=0.0))
        known, unnamed = one.create_artifact(b"known"), one.blobs.add(b"unnamed")
        one.replica_client._replica = StaleCluster(made.cluster, "one", RULES % 60_000)
        made.cluster.is_disconnected = True
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: "cut the cluster off" in one.storage.status().last_error)
            assert one.blobs.digests() == {known, unnamed}
            made.cluster.is_disconnected = False
            await wait_until_async(lambda: one.blobs.digests() == {known})

    run(tmp_path, go)


def test_failed_reports_are_retried(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one, two = made.node("one"), made.node("two")
        digest = one.create_artifact(b"a model")
        made.cluster.is_disconnected = True
        async with run_storage_maintenance(two):
            await two.fetch(digest)
            await wait_until_async(lambda: "cut the cluster off" in two.storage.status().last_error)
            made.cluster.is_disconnected = False
            await wait_until_async(lambda: made.artifact_row(digest).holders == ("one", "two"))

    run(tmp_path, go)


def test_unavailable_file_fails_with_a_descriptive_error(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        hidden, one = made.node("hidden", reachable=False), made.node("one")
        one.transfers.timeouts = FetchTimeouts(0.2, 0.2, 0.01)
        digest = hidden.create_artifact(b"x")
        with pytest.raises(FetchFailed, match="hidden"):
            await one.fetch(digest)

    run(tmp_path, go)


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

    run(tmp_path, go)


def test_a_last_copy_goes_to_another_node_when_its_target_fails(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.node("broken", "storage", reachable=False)
        leaving, worker = made.node("leaving"), made.node("worker")
        digest = leaving.create_artifact(b"a model", "model")
        made.set_artifact_rules(RULES % 0)
        made.cluster.apply_commands(DrainPeer("leaving", True))
        async with run_storage_maintenance(leaving, worker):
            await wait_until_async(lambda: "worker" in made.artifact_row(digest).holders)

    run(tmp_path, go)
