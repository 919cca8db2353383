"""A storage failure is reported until the operation succeeds or is no longer needed, even while it is not attempted."""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import pytest

from executors.storage.batches import is_small_file
from executors.storage.bucket_contents import BucketContents
from executors.storage.errors import BlobError
from executors.storage.fetch import ObjectStore
from executors.storage.limits import PeerBackoff
from executors.storage.upload_failures import FAILING_AFTER_S, FORGET_AFTER_S
from ringrift_cluster.cli.commands.artifacts import _format_sync_status
from ringrift_cluster.node.problem_reports import NodeProblemReporter
from ringrift_cluster.protocol.artifacts import SyncStatus
from statemachine.artifacts import replication
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.orphans import ReportOrphans
from statemachine.settings import Artifacts
from tests.support.extensions import collect_all_alerts
from tests.support.storage_nodes import StorageSite, connect_storage_nodes

BUCKET, REFUSAL = "store:toy", "injected refusal"
LARGE_BYTES = next(1 << power for power in range(30) if not is_small_file(1 << power))


class BucketNode:
    """A node with a bucket that refuses uploads. The test controls the time and runs each storage check."""

    def __init__(self, site: StorageSite) -> None:
        self.site = site
        self.now_s = 0.0
        self.bucket = AsyncMock(ObjectStore)
        self.bucket.name = BUCKET
        self.bucket.list_contents.return_value = BucketContents("c1", "c1", inherited=False)
        self.bucket.put.side_effect = BlobError(REFUSAL)
        self.node = site.node("gate", object_store=self.bucket)
        self.storage = self.node.storage
        self.node.transfers.clock_s = lambda: self.now_s
        self.node.transfers.backoff = PeerBackoff(lambda: self.now_s)
        self._reporter = NodeProblemReporter("gate", site.cluster, tuple, self.storage.status, lambda: self.now_s)

    async def check_after(self, seconds: float = 0.0) -> dict[str, str]:
        """Advance the time, plan a page of files, and return the headlines of the cluster's alerts by kind."""
        self.now_s += seconds
        await self.storage._run_due_tasks(Artifacts(collect_ms=0), is_forced=False)
        await self.storage.replicator.queue.wait_until_idle()
        await self._reporter.report_changes()
        return {alert.kind: alert.headline for alert in collect_all_alerts(self.site.cluster.state)}

    async def fail_until_alert(self, size_bytes: int = 100) -> str:
        """Create a file, let its upload fail until the alert is raised, and return the file's digest."""
        digest = self.node.create_artifact(bytes(size_bytes), "report")
        assert await self.check_after() == {}
        assert list(await self.check_after(FAILING_AFTER_S)) == ["uploads_failing"]
        return digest


@pytest.fixture
async def gate(tmp_path: Path) -> AsyncIterator[BucketNode]:
    async with connect_storage_nodes(tmp_path) as (site, _):
        yield BucketNode(site)


@pytest.mark.parametrize("size_bytes", [100, LARGE_BYTES])
@pytest.mark.parametrize("ending", ["the upload succeeds", "the file is deleted"])
async def test_a_refused_upload_is_reported_during_its_backoff(gate: BucketNode, size_bytes: int, ending: str) -> None:
    digest = await gate.fail_until_alert(size_bytes)
    for _ in range(3):
        assert list(await gate.check_after()) == ["uploads_failing"]
        assert gate.storage.status().last_error == REFUSAL
    assert gate.bucket.put.call_count == 2
    gate.now_s += 10 * FORGET_AFTER_S
    assert gate.storage.status().failing_uploads == {BUCKET: REFUSAL}
    if ending == "the upload succeeds":
        gate.bucket.put.side_effect = None
    else:
        gate.site.cluster.apply_commands(ForgetArtifact(digest))
    await gate.check_after()
    assert await gate.check_after() == {}
    assert gate.storage.status().last_error == ""


async def test_the_replication_status_of_another_node_names_the_bucket_and_the_refusal(gate: BucketNode) -> None:
    await gate.fail_until_alert()
    gate.site.node("other")
    response = await gate.site.http.get(f"{gate.site.url}/other/sync/status")
    lines = map(str, _format_sync_status(msgspec.json.decode(response.content, type=SyncStatus)))
    assert any(BUCKET in line and REFUSAL in line for line in lines)


async def test_a_small_upload_does_not_hide_the_refusal_of_a_large_file(gate: BucketNode) -> None:
    await gate.fail_until_alert()
    small_digest = gate.node.create_artifact(b"x", "report")
    gate.bucket.put.side_effect = [None, BlobError(REFUSAL)]
    assert list(await gate.check_after(FAILING_AFTER_S)) == ["uploads_failing"]
    assert BUCKET in gate.site.artifact_row(small_digest).holders


async def test_a_page_of_other_files_does_not_clear_an_error(gate: BucketNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replication, "plan_copies", partial(replication.plan_copies, rows=1))
    gate.bucket.put.side_effect = None
    holder = gate.site.node("holder")
    missing_digest, *_ = (holder.create_artifact(bytes([number]), "report") for number in range(3))
    holder.blobs.path_for_digest(missing_digest).unlink()
    offsets = set()
    for _ in range(7):
        await gate.check_after()
        offsets.add(gate.storage.replicator.next_batch_offset)
        assert missing_digest in gate.storage.status().last_error
    assert len(offsets) > 1


async def test_replication_does_not_clear_the_error_of_a_full_store(gate: BucketNode) -> None:
    gate.site.set_artifact_rules('{"copies": {"default": 0}}')
    gate.node.blobs.quota_bytes = 37
    with gate.node.blobs.pin_files([gate.node.create_artifact(bytes(100), "report")]):
        await gate.check_after()
    assert "37" in gate.storage.status().last_error
    gate.node.blobs.quota_bytes = 1_000
    await gate.check_after()
    assert gate.storage.status().last_error == ""


async def test_a_failed_listing_is_reported_until_a_listing_succeeds(
    gate: BucketNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gate.storage.inventory, "reconcile", AsyncMock(side_effect=[OSError(errno.EIO, REFUSAL), None]))
    with pytest.raises(OSError, match=REFUSAL):
        await gate.check_after()
    gate.storage._record_storage_error(REFUSAL)  # The service's loop records the exception.
    for _ in range(3):
        await gate.check_after()
    assert gate.storage.status().last_error == REFUSAL
    gate.storage.request_storage_check()
    await gate.check_after()
    assert gate.storage.status().last_error == ""


@pytest.mark.parametrize(("error", "alerts"), [(BlobError(REFUSAL), ["orphaned_files"]), (None, [])])
async def test_only_a_listing_of_the_bucket_withdraws_its_orphans(
    gate: BucketNode, error: BlobError | None, alerts: list[str]
) -> None:
    gate.site.cluster.apply_commands(ReportOrphans("gate", {BUCKET: 3}))
    gate.bucket.list_contents.side_effect = error
    assert list(await gate.check_after()) == alerts
