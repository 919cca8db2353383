"""A problem that only one follower can detect reaches the leader's webhook, and so does its resolution."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import httpx
import pytest

from executors.types import StorageStatus
from ringrift_cluster.monitoring.alerts.summary import AlertSummaryCache
from ringrift_cluster.monitoring.alerts.webhook import DEBOUNCE_S, POLL_INTERVAL_S, AlertNotifier
from ringrift_cluster.node.assembly import NodeAssembly, load_extensions
from ringrift_cluster.node.credentials import NodeAuth
from ringrift_cluster.node.node import Node
from ringrift_cluster.node.problem_reports import NodeProblemReporter
from ringrift_cluster.security.tls import NodeTlsContexts
from tests.ringrift_cluster.monitoring.alerts.test_webhook import Webhook
from tests.ringrift_cluster.node.test_node import one  # noqa: F401 - a fixture
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import mentions
from tests.support.pki import Authority
from tests.support.state_machine import join_node


class ReportingCluster:
    """A follower's problem reports and the leader's notifications, on one clock that the test advances."""

    def __init__(self, follower: Node, directory: Path) -> None:
        self.follower_id = follower.config.node_id
        self.authority = Authority(directory)
        self.tls = NodeTlsContexts(self.authority.issue(self.follower_id, voter=False))
        assembly = NodeAssembly(
            config=follower.config,
            role=follower.role,
            shutdown=follower.shutdown,
            learner_log=follower.learner_log,
            extensions=load_extensions(()),
            listener=follower._listener,
            auth=NodeAuth(self.follower_id, None, None, ()),
            tls=self.tls,
            token=None,
        )
        self.storage = StorageStatus()
        self.webhook = Webhook()
        self._now_s = 0.0
        replica = MemoryReplica()
        replica.commit_commands(join_node(self.follower_id))
        collect_problems = partial(assembly._collect_problems, replica)  # type: ignore[arg-type]
        self._reporter = NodeProblemReporter(
            self.follower_id, replica, collect_problems, lambda: self.storage, lambda: self._now_s
        )
        self._notifier = AlertNotifier(
            replica, "http://chat.test/hook", "http://a.test", AlertSummaryCache().get_summary, lambda: self._now_s
        )

    def install_certificate(self, days_left: int) -> None:
        key_pair = self.authority.make(self.follower_id, voter=False, days=30, age=30 - days_left)
        self.authority.files(self.follower_id, key_pair)
        self.tls.refresh()

    async def run_until_notifications_are_due(self) -> list[tuple[str, str]]:
        """Return the alert and the status of every notification so far."""
        end_s = self._now_s + 2 * DEBOUNCE_S
        async with httpx.AsyncClient(transport=httpx.MockTransport(self.webhook)) as http:
            while self._now_s < end_s:
                self._now_s += POLL_INTERVAL_S
                await self._reporter.report_changes()
                await self._notifier.send_due_notifications(http)
        return self.webhook.told


@pytest.fixture
def cluster(one: Node, tmp_path: Path) -> ReportingCluster:  # noqa: F811
    return ReportingCluster(one, tmp_path / "tls")


async def test_an_expiring_certificate_is_sent_with_its_advice_and_resolved_by_a_renewal(
    cluster: ReportingCluster,
) -> None:
    assert await cluster.run_until_notifications_are_due() == []
    cluster.install_certificate(days_left=5)
    firing = ("certificate_expiring", "firing")
    assert await cluster.run_until_notifications_are_due() == [firing]
    assert f"cluster certs renew {cluster.follower_id}" in cluster.webhook.got[0]["text"]
    cluster.install_certificate(days_left=30)
    assert await cluster.run_until_notifications_are_due() == [firing, ("certificate_expiring", "resolved")]


async def test_refused_uploads_are_sent_with_their_cause_and_resolved_when_they_succeed(
    cluster: ReportingCluster,
) -> None:
    cluster.storage = StorageStatus(failing_uploads={"store": "HTTP 401"})
    firing = ("uploads_failing", "firing")
    assert await cluster.run_until_notifications_are_due() == [firing]
    assert mentions(cluster.webhook.got[0]["text"], cluster.follower_id, "store", 401)
    cluster.storage = StorageStatus()
    assert await cluster.run_until_notifications_are_due() == [firing, ("uploads_failing", "resolved")]
