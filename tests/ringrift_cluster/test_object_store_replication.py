"""A bucket as an additional file holder: nodes with access upload and download files on behalf of all nodes."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest

from executors.agent.artifacts import bucket_audit, object_store
from executors.agent.artifacts.object_store import Bucket, S3ObjectStore
from executors.backoff import Backoff
from executors.storage.bucket_contents import BucketContents
from executors.storage.errors import BlobError
from statemachine.commands.artifacts import AddHolder, ForgetArtifact, ReleaseHolder
from statemachine.replica import caller_authorization
from tests.support import s3
from tests.support.messages import build_mention_pattern
from tests.support.storage_nodes import (
    StaleCluster,
    StorageNode,
    StorageSite,
    run_storage_maintenance,
    serve_storage_nodes,
)
from tests.support.waiting import wait_until_async

RULES = '{"collect_ms": 50, "manifest_age_ms": 100, "push_after_ms": 3600000, "store_audit_ms": 50}'


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with s3.server("ours") as address:
        yield address


@pytest.fixture
def run(url: str, tmp_path: Path, request: pytest.FixtureRequest) -> Callable[..., None]:
    def run(test: Callable[[StorageSite, Callable[[], S3ObjectStore]], Awaitable[None]]) -> None:
        place = Bucket("ours", request.node.name[:60], url, credentials=s3.credentials(tmp_path))

        async def go() -> None:
            async with serve_storage_nodes(tmp_path) as made:
                made.set_artifact_rules(RULES)
                await asyncio.wait_for(test(made, lambda: S3ObjectStore(place, "c1")), 40)

        asyncio.run(go())

    return run


def gone(node: StorageNode) -> None:
    """Remove the node's files and record the loss in the cluster state."""
    for digest in node.blobs.digests():
        node.blobs.path_for_digest(digest).unlink()
        node.site.cluster.apply_commands(ReleaseHolder(digest, node.name))


@pytest.mark.system
def test_file_is_uploaded_to_the_bucket_and_restored_from_it(run: Callable[..., None]) -> None:
    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        gate, worker = made.node("gate", object_store=bucket()), made.node("worker")
        data = os.urandom(200_000)
        digest = worker.create_artifact(data, "model")
        async with run_storage_maintenance(gate):
            await wait_until_async(lambda: gate.transfers.object_store.name in made.artifact_row(digest).holders)
        for node in (gate, worker):
            gone(node)
        assert made.artifact_row(digest).holders == (gate.transfers.object_store.name,)
        # A node with bucket access downloads directly. A node without access asks such a node, which becomes a holder.
        near = made.node("near", object_store=bucket())
        assert (await near.fetch(digest)).read_bytes() == data
        assert near.services.files.gate.sent_bytes == gate.services.files.gate.sent_bytes == 0
        near.blobs.path_for_digest(digest).unlink()
        far = made.node("far")
        assert (await far.fetch(digest)).read_bytes() == data
        await made.wait_until_downloads_are_counted()
        assert gate.services.files.gate.sent_bytes + near.services.files.gate.sent_bytes == len(data)

    run(go)


def test_requested_file_is_fetched_with_the_nodes_credentials(run: Callable[..., None]) -> None:
    """The node frees space with its own credentials, because the caller's token may be read-only."""

    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        gate = made.node("gate", object_store=bucket())
        caller_authorization.set("Bearer of-a-reader")
        spoken: list[str] = []

        async def restored(digest: str) -> None:
            spoken.append(caller_authorization.get())

        gate.storage._fetch_for_client = restored  # type: ignore[method-assign]
        gate.storage.start_fetch_for_client("ab" * 32)
        await wait_until_async(lambda: spoken == [""])

    run(go)


def test_corrupt_object_in_the_bucket_is_detected_and_repaired(run: Callable[..., None]) -> None:
    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        store = bucket()
        gate, keeper = made.node("gate", object_store=store), made.node("keeper", reachable=False)
        digest = keeper.create_artifact(b"the right ones", "model")
        wrong = keeper.blobs.root / "wrong"
        wrong.write_bytes(b"the wrong ones")
        await store.put(digest, wrong)
        made.cluster.apply_commands(AddHolder(digest, store.name))
        with pytest.raises(BlobError, match=hashlib.sha256(wrong.read_bytes()).hexdigest()[:12]):
            await gate.transfers.fetch_file_without_retry(digest, 14, (), made.store_nodes(digest))
        async with run_storage_maintenance(gate):
            await wait_until_async(lambda: store.name in made.artifact_row(digest).doubted)
            gate.create_artifact(b"the right ones", "model")
            await wait_until_async(lambda: made.artifact_row(digest).doubted == ())
        gone(gate)
        assert (await gate.fetch(digest)).read_bytes() == b"the right ones"

    run(go)


def test_the_bucket_is_compared_with_the_rows(run: Callable[..., None], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bucket_audit, "UNKNOWN_OBJECT_AGE_S", -60.0)

    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        store = bucket()
        gate = made.node("gate", object_store=store)
        forgotten, missing, kept = (gate.create_artifact(bytes([n]) * 100) for n in range(3))
        async with run_storage_maintenance(gate):
            await wait_until_async(lambda: gate.storage.status().stored == 3)
        made.cluster.apply_commands(ForgetArtifact(forgotten))
        await store.delete(missing)
        # Leave only the audit active, so that the missing copy is not uploaded again.
        made.set_artifact_rules('{"copies": {"default": 0}, "collect_ms": 50, "store_audit_ms": 50}')
        async with run_storage_maintenance(gate):
            await wait_until_async(lambda: made.artifact_row(missing).holders == ("gate",))
            await wait_until_async(lambda: store.name in made.artifact_row(kept).holders)
            async with asyncio.timeout(30):
                while list((await store.list_contents()).files) != [kept]:
                    await asyncio.sleep(0.05)

    run(go)


def test_failed_bucket_audit_is_reported_and_retried_soon(
    run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bucket_audit, "AUDIT_BACKOFF", Backoff(first_s=0.02, max_s=0.02))
    failures = 10**6
    tries = 0
    contents = S3ObjectStore.list_contents

    async def fails(store: S3ObjectStore) -> BucketContents:
        nonlocal tries
        tries += 1
        if tries <= failures:
            raise object_store.StoreError("injected-failure")
        return await contents(store)

    monkeypatch.setattr(S3ObjectStore, "list_contents", fails)

    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        nonlocal failures
        store = bucket()
        gate = made.node("gate", object_store=store)
        kept, missing = (gate.create_artifact(bytes([n]) * 100) for n in range(2))
        await store.put(kept, gate.blobs.path_for_digest(kept))
        made.set_artifact_rules('{"copies": {"default": 0}, "collect_ms": 50, "store_audit_ms": 86400000}')
        made.cluster.apply_commands(AddHolder(missing, store.name), AddHolder(kept, store.name))
        async with run_storage_maintenance(gate):
            await wait_until_async(lambda: tries >= 3)
            said = gate.storage.status().last_error
            assert store.name in said
            assert "injected-failure" in said
            assert store.name in made.artifact_row(missing).holders
            failures = 0
            await wait_until_async(lambda: made.artifact_row(missing).holders == ("gate",))
            await wait_until_async(lambda: gate.storage.status().last_error == "")
        assert made.artifact_row(kept).holders == ("gate", store.name)

    run(go)


def test_node_with_stale_state_deletes_no_registered_object(
    run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bucket_audit, "UNKNOWN_OBJECT_AGE_S", -60.0)

    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        store = bucket()
        gate = made.node("gate", object_store=store)
        known, unnamed = gate.create_artifact(b"known"), gate.blobs.add(b"unnamed")
        for digest in (known, unnamed):
            await store.put(digest, gate.blobs.path_for_digest(digest))
        made.cluster.apply_commands(AddHolder(known, store.name))
        gate.replica_client._replica = StaleCluster(made.cluster, "gate", RULES)
        async with run_storage_maintenance(gate):
            while list((await store.list_contents()).files) != [known]:
                await asyncio.sleep(0.01)
        assert made.artifact_row(known).holders == ("gate", store.name)

    run(go)


def test_object_missing_from_the_bucket_is_reported(run: Callable[..., None]) -> None:
    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        store = bucket()
        gate = made.node("gate", object_store=store)
        digest = gate.create_artifact(b"x", "model")
        made.set_artifact_rules('{"copies": {"default": 0, "model": 0}, "store_audit_ms": 3600000}')
        made.cluster.apply_commands(AddHolder(digest, store.name))
        gone(gate)
        with pytest.raises(BlobError, match=build_mention_pattern(store.name)):
            await gate.transfers.fetch_file_without_retry(digest, 1, (), made.store_nodes(digest))
        async with run_storage_maintenance(gate):
            await wait_until_async(lambda: made.artifact_row(digest).holders == ())

    run(go)


def test_unusable_bucket_is_reported_and_retried_after_a_delay(
    run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_store, "RETRY", {"max_retries": 0})

    async def go(made: StorageSite, bucket: Callable[[], S3ObjectStore]) -> None:
        nowhere = S3ObjectStore(Bucket("nowhere", "", made.url, credentials=s3.credentials(made.root)), "c1")
        gate = made.node("gate", object_store=nowhere)
        digest = gate.create_artifact(b"x", "model")
        async with run_storage_maintenance(gate):
            await wait_until_async(lambda: "store:nowhere" in gate.storage.status().last_error)
            await wait_until_async(lambda: gate.transfers.backoff.remaining_backoff_s("store:nowhere") > 0)
        assert made.artifact_row(digest).holders == ("gate",)

    run(go)
