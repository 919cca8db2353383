"""A node's problems reach the cluster's alerts, without filling the Raft log."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from executors.storage.fetch import ArtifactDownloader
from executors.storage.store import BlobStore
from executors.storage.upload import Uploader, UploadFailed
from executors.storage.upload_failures import FAILING_AFTER_S, FORGET_AFTER_S
from executors.types import StorageStatus
from ringrift_cluster.node.problem_reports import STORAGE_ERROR_GRACE_S, TEXT_UPDATE_INTERVAL_S, NodeProblemReporter
from statemachine.artifacts.replication import PlannedCopy
from statemachine.conditions import Condition
from statemachine.replica import NoLeader
from statemachine.types import NodeProblemCode
from tests.support.extensions import collect_all_alerts
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import join_node

EXPIRY = Condition(NodeProblemCode.CERTIFICATE_EXPIRING, "renew it")


class ReportingNode:
    """A node whose problems, storage status and time the test controls."""

    def __init__(self) -> None:
        self.replica = MemoryReplica()
        self.replica.commit_commands(join_node("a"))
        self.replica.proposed.clear()
        self.problems: list[Condition] = []
        self.storage: StorageStatus | None = None
        self.now_s = 0.0
        self._reporter = NodeProblemReporter(
            "a", self.replica, lambda: self.problems, lambda: self.storage, lambda: self.now_s
        )

    async def report_after(self, seconds: float = 0.0) -> dict[str, str]:
        """Advance the time, run one check, and return the headlines of the cluster's alerts by kind."""
        self.now_s += seconds
        await self._reporter.report_changes()
        return {alarm.kind: alarm.headline for alarm in collect_all_alerts(self.replica.machine.state)}


@pytest.mark.parametrize("code", NodeProblemCode)
async def test_a_problem_is_an_alert_for_as_long_as_it_lasts(code: NodeProblemCode) -> None:
    node = ReportingNode()
    node.problems = [Condition(code, "the advice")]
    assert "the advice" in (await node.report_after())[code]
    node.problems = []
    assert await node.report_after() == {}


async def test_only_changes_are_written_and_changing_texts_rarely() -> None:
    node = ReportingNode()
    await node.report_after()
    assert not node.replica.proposed
    for free_mib in (90, 80, 70):
        node.problems = [Condition(NodeProblemCode.RAFT_DISK, f"{free_mib} MiB")]
        await node.report_after(1)
    assert len(node.replica.proposed) == 1
    assert "70 MiB" in (await node.report_after(TEXT_UPDATE_INTERVAL_S))["raft_disk"]
    await node.report_after(TEXT_UPDATE_INTERVAL_S)
    assert len(node.replica.proposed) == 2


async def test_a_failed_report_is_repeated() -> None:
    node = ReportingNode()
    node.problems, node.replica.proposal_error = [EXPIRY], NoLeader("no leader")
    assert await node.report_after() == {}
    node.replica.proposal_error = None
    assert list(await node.report_after()) == ["certificate_expiring"]


async def test_many_long_or_undecodable_texts_are_still_reported() -> None:
    node = ReportingNode()
    node.problems = [Condition(NodeProblemCode.INSECURE_SETTINGS, "\udcff" * 5_000)] * 50
    assert list(await node.report_after()) == ["insecure_settings"]


async def test_a_storage_error_is_reported_only_if_it_persists_with_a_leader() -> None:
    node = ReportingNode()
    node.storage = StorageStatus(last_error="the bucket refused")
    node.replica.override_status(ready=False)
    await node.report_after(STORAGE_ERROR_GRACE_S)
    node.replica.override_status(ready=True)
    assert await node.report_after(STORAGE_ERROR_GRACE_S - 1) == {}
    assert "the bucket refused" in (await node.report_after(1))["storage_failing"]
    node.storage = StorageStatus()
    assert await node.report_after() == {}


async def test_an_election_does_not_end_a_storage_alert() -> None:
    node = ReportingNode()
    node.storage = StorageStatus(last_error="no room")
    await node.report_after(STORAGE_ERROR_GRACE_S)
    for is_ready in (False, True):
        node.replica.override_status(ready=is_ready)
        assert list(await node.report_after(1)) == ["storage_failing"]


@pytest.mark.parametrize(("last_error", "alerts"), [("refused", []), ("no room", ["storage_failing"])])
async def test_only_another_error_is_reported_after_uploads_recover(last_error: str, alerts: list[str]) -> None:
    node = ReportingNode()
    node.storage = StorageStatus(last_error=last_error, failing_uploads={"b": "refused"})
    assert list(await node.report_after(STORAGE_ERROR_GRACE_S)) == ["uploads_failing"]
    node.storage = StorageStatus(last_error=last_error)
    assert list(await node.report_after(1)) == alerts


@pytest.mark.parametrize("failure", [401, 507, "unreachable"])
@pytest.mark.parametrize("ending", ["an upload succeeds", "no upload is needed"])
async def test_uploads_that_keep_failing_are_reported(tmp_path: Path, failure: int | str, ending: str) -> None:
    node = ReportingNode()
    is_repaired = False

    def respond(request: httpx.Request) -> httpx.Response:
        if is_repaired:
            return httpx.Response(200, json={"received_bytes": 0, "stored": True})
        if isinstance(failure, str):
            raise httpx.ConnectError(failure)
        return httpx.Response(failure, json={})

    async def report_uploads_after(seconds: float, *, attempt: bool = True) -> dict[str, str]:
        node.now_s += seconds
        if attempt:
            with suppress(UploadFailed):
                await Uploader(transfers).send(tmp_path / "file", copy)
        node.storage = StorageStatus(failing_uploads=transfers.upload_failures.find_failing_targets(node.now_s))
        return await node.report_after()

    copy = PlannedCopy("ab" * 32, 1, "model", "store", "http://store", sources=())
    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        transfers = ArtifactDownloader(blobs=BlobStore(tmp_path), http=http, clock_s=lambda: node.now_s)
        assert await report_uploads_after(0) == {}
        assert await report_uploads_after(FAILING_AFTER_S, attempt=False) == {}, "one failure is not a problem"
        assert str(failure) in (await report_uploads_after(0))["uploads_failing"]
        is_repaired = ending == "an upload succeeds"
        assert await report_uploads_after(0 if is_repaired else FORGET_AFTER_S, attempt=is_repaired) == {}
