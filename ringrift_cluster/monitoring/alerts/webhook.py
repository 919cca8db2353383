"""Notifies a webhook when an alert starts firing and when it is resolved.

The leader sends the cluster's alerts, and a voter without a leader sends a `no_leader` alert. Delivery state
is not persisted. An undelivered notification is retried while it still applies, and a new leader may repeat
notifications that the previous leader sent.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

import httpx

from executors.backoff import Backoff
from ringrift_cluster.monitoring.alerts.availability import NODE_UNREACHABLE, build_no_leader_alert
from ringrift_cluster.monitoring.alerts.failed_work import DEAD_LETTERS
from ringrift_cluster.monitoring.alerts.late_work import STALLED
from ringrift_cluster.monitoring.alerts.summary import CLUSTER_PAUSED, AlertSummary
from ringrift_cluster.security.trust import accept_private_authorities
from statemachine.query_results import Alarm
from statemachine.replica import Replica, ReplicaError
from statemachine.state import State

log = logging.getLogger("ringrift.alerts")

POLL_INTERVAL_S = 10.0
#: An alert must stay active or resolved for this long before it is sent, which suppresses flapping.
DEBOUNCE_S = 60.0
BACKOFF = Backoff(10.0, 600.0)
#: Discord rejects a longer message, and a rejected notification would hold up all later ones.
MAX_TEXT_CHARS = 2_000
#: The start of a mention or a link in a chat service, as in `@everyone`, `<!channel>` and `<users/all>`.
_CHAT_MARKUP = re.compile(r"@(?=[^\W\d])|<(?=\S)")
#: A pause is deliberate, and other nodes take over the work of an unreachable node.
UNSENT_KINDS = frozenset({CLUSTER_PAUSED.name, NODE_UNREACHABLE.name})


@dataclass(slots=True)
class TrackedAlert:
    """A tracked alert: when it was first and last observed, and whether the webhook was notified."""

    sentence: str
    since_s: float
    last_seen_s: float
    is_notified: bool = False


def format_alert_name(alert: Alarm) -> str:
    """Return the name under which an alert is sent. All alerts about failed work items share one name."""
    subject = alert.node or alert.work_type or (alert.config if alert.kind == STALLED.name else "")
    return f"{alert.kind}/{subject}" if subject and alert.kind != DEAD_LETTERS.name else alert.kind


def create_webhook_client() -> httpx.AsyncClient:
    """Return a client for the webhook. The node's shared client would send the node's token to the webhook."""
    ssl_context = accept_private_authorities(httpx.create_ssl_context(trust_env=False))
    # Add the machine's CAs, or SSL_CERT_FILE and SSL_CERT_DIR. With `trust_env`, these variables would replace the
    # public CAs, and the proxy variables would apply.
    ssl_context.set_default_verify_paths()
    return httpx.AsyncClient(timeout=10.0, verify=ssl_context, trust_env=False)


def _describe_delivery_error(error: Exception) -> str:
    """Return the reason for the log. The error's message may include the webhook URL, which may contain a secret."""
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        return "the webhook's certificate failed verification; if it is from a private CA, set SSL_CERT_FILE to that CA"
    return type(error).__name__


def _format_chat_text(message: str, url: str) -> str:
    """Return the text that a chat service displays. Shorten a message that joins the alerts of many configs."""
    # A message quotes names and errors that users have written, which must not notify a whole channel.
    message = _CHAT_MARKUP.sub("\\g<0>\N{ZERO WIDTH SPACE}", message)
    text, link = f"ringrift-cluster: {message}", f" ({url})"
    if len(text) + len(link) > MAX_TEXT_CHARS:
        link = f"...{link}"
    return text[: MAX_TEXT_CHARS - len(link)] + link


class AlertNotifier:
    """Tracks alerts and sends changes to the webhook on each call to `send_due_notifications`."""

    def __init__(
        self,
        replica: Replica,
        webhook: str,
        url: str,
        summarize_alerts: Callable[[State], AlertSummary],
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """`url` is this node's dashboard URL."""
        self._replica = replica
        self._summarize_alerts = summarize_alerts
        self._monotonic_s = monotonic_s
        self._webhook = webhook
        self._url = url
        self._tracked: dict[str, TrackedAlert] = {}
        self._retry_delays = BACKOFF.retry_delays()
        self._next_attempt_s = 0.0

    async def run(self) -> None:
        async with create_webhook_client() as http:
            while True:
                await asyncio.sleep(POLL_INTERVAL_S)
                await self.send_due_notifications(http)

    async def send_due_notifications(self, http: httpx.AsyncClient) -> None:
        now_s = self._monotonic_s()
        try:
            self._update_tracked_alerts(await self._collect_active_alerts(), now_s)
        except ReplicaError:
            return  # An unreadable state resolves no alert.
        if now_s < self._next_attempt_s:
            return
        for name, status in list(self._find_due_notifications(now_s)):
            if not await self._send_notification(http, name, status):
                self._next_attempt_s = now_s + next(self._retry_delays)
                return
            self._retry_delays = BACKOFF.retry_delays()
            if status == "resolved":
                del self._tracked[name]
            else:
                self._tracked[name].is_notified = True

    async def _collect_active_alerts(self) -> dict[str, str]:
        """Return the messages of the active alerts that this node is responsible for sending, keyed by alert name."""
        status = self._replica.status()
        # A former leader resolves its alerts when they end, not when it loses its leadership.
        sent_alerts = {name: alert.sentence for name, alert in self._tracked.items() if alert.is_notified}
        if status.leader_id is None:
            # The state may be unreadable, and its other alerts are out of date.
            alert = build_no_leader_alert(status.node_id)
            return sent_alerts | {alert.kind: alert.headline}
        if status.role != "leader" and not sent_alerts:
            return {}
        summary = (await self._replica.read(self._summarize_alerts)).value
        headlines: dict[str, list[str]] = {}
        for alert in summary.alerts:
            name = format_alert_name(alert)
            if alert.kind not in UNSENT_KINDS and (status.role == "leader" or name in sent_alerts):
                headlines.setdefault(name, []).append(alert.headline)
        return {name: "; ".join(texts) for name, texts in headlines.items()}

    def _update_tracked_alerts(self, active: Mapping[str, str], now_s: float) -> None:
        for name, message in active.items():
            alert = self._tracked.setdefault(name, TrackedAlert(message, now_s, now_s))
            alert.sentence, alert.last_seen_s = message, now_s
        for name, alert in list(self._tracked.items()):
            if not alert.is_notified and alert.last_seen_s < now_s:
                del self._tracked[name]

    def _find_due_notifications(self, now_s: float) -> Iterator[tuple[str, str]]:
        for name, alert in self._tracked.items():
            if not alert.is_notified and now_s - alert.since_s >= DEBOUNCE_S:
                yield name, "firing"
            elif alert.is_notified and now_s - alert.last_seen_s >= DEBOUNCE_S:
                yield name, "resolved"

    async def _send_notification(self, http: httpx.AsyncClient, name: str, status: str) -> bool:
        replica_status, message = self._replica.status(), self._tracked[name].sentence
        prefix = "resolved: " if status == "resolved" else ""
        body = {
            "status": status,
            "alert": name,
            "cluster": replica_status.cluster_id,
            "node": replica_status.node_id,
            "sentence": message,
            "dashboard": self._url,
            "at_ms": time.time_ns() // 1_000_000,
            # Chat services display this field.
            "text": _format_chat_text(prefix + message, self._url),
        }
        try:
            response = await http.post(self._webhook, json=body)
            if response.is_success:
                log.info("event=alert_sent alert=%s status=%s", name, status)
                return True
            reason = f"the webhook returned HTTP {response.status_code}"
        except (httpx.HTTPError, httpx.InvalidURL, UnicodeError) as error:
            reason = _describe_delivery_error(error)
        log.warning("event=alert_not_sent alert=%s reason=%s", name, reason)
        return False
