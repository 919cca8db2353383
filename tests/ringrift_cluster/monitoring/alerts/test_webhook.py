"""Tests of alert delivery to a local test webhook."""

from __future__ import annotations

import asyncio
import datetime as dt
import ssl
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from ringrift_cluster.api.context import Services
from ringrift_cluster.monitoring.alerts.grouping import render_alert
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition
from ringrift_cluster.monitoring.alerts.webhook import DEBOUNCE_S, POLL_INTERVAL_S, AlertNotifier, create_webhook_client
from ringrift_cluster.security.certs import KeyPair, create_ca_key_pair, issue_certificate, load_ca_certificate_and_key
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.work import AddWork
from statemachine.query_results import Alarm
from tests.ringrift_cluster.api.conftest import orders, services  # noqa: F401 - fixtures
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import join_node

DISK = render_alert([AlertCondition("disk_filling", "the disk of gpu-1 is full in 2.0 h", "free some")])
FAILED = render_alert([AlertCondition("failed_tests", "1 candidates have no verdict", "more", "password=hunter2")])


class Webhook:
    """A webhook receiver that can reject requests."""

    def __init__(self) -> None:
        self.got: list[dict[str, Any]] = []
        self.status = 200
        self.asked = 0

    def __call__(self, request: httpx.Request) -> httpx.Response:
        self.asked += 1
        assert "authorization" not in request.headers
        if self.status == 200:
            self.got.append(msgspec.json.decode(request.content))
        return httpx.Response(self.status)

    @property
    def told(self) -> list[tuple[str, str]]:
        return [(one["alert"], one["status"]) for one in self.got]


class Told:
    """The alert sender of one voter, with a fake clock."""

    def __init__(self, services: Services) -> None:  # noqa: F811
        self.now_s = 0.0
        self.alarms: tuple[Alarm, ...] = ()
        self.webhook = Webhook()
        services.trends = lambda: self.alarms
        self._alerts = AlertNotifier(
            services.replica,
            "http://chat.test/hook",
            "http://10.0.0.1:8770",
            services.summarize_alerts,
            monotonic_s=lambda: self.now_s,
        )

    async def wait(self, seconds: float) -> None:
        async with httpx.AsyncClient(transport=httpx.MockTransport(self.webhook)) as http:
            until_s = self.now_s + seconds
            while self.now_s < until_s:
                self.now_s += POLL_INTERVAL_S
                await self._alerts.send_due_notifications(http)


@pytest.fixture
def replica() -> MemoryReplica:
    """Return a replica of a healthy cluster."""
    return MemoryReplica()


@pytest.fixture
def told(services: Services) -> Told:  # noqa: F811
    return Told(services)


async def test_an_alert_is_told_once_when_it_lasts_and_once_when_it_is_over(told: Told) -> None:
    told.alarms = (DISK,)
    await told.wait(DEBOUNCE_S / 2)
    assert told.webhook.told == []
    await told.wait(10 * DEBOUNCE_S)
    assert told.webhook.told == [("disk_filling", "firing")]
    assert DISK.headline in told.webhook.got[0]["text"]
    told.alarms = ()
    await told.wait(3 * DEBOUNCE_S)
    assert told.webhook.told == [("disk_filling", "firing"), ("disk_filling", "resolved")]


async def test_the_failures_of_several_stages_are_one_alert(told: Told) -> None:
    told.alarms = tuple(
        render_alert([AlertCondition("dead_letters", f"{stage} failed", work_type=stage)])
        for stage in ("pack", "training")
    )
    await told.wait(2 * DEBOUNCE_S)
    assert told.webhook.told == [("dead_letters", "firing")]
    assert all(alarm.headline in told.webhook.got[0]["text"] for alarm in told.alarms)


async def test_the_alerts_of_twelve_configs_fit_into_a_chat_message(told: Told) -> None:
    told.alarms = tuple(
        render_alert([AlertCondition("failed_tests", f"config-{number}: ".ljust(200, "x"))]) for number in range(12)
    )
    await told.wait(2 * DEBOUNCE_S)
    [message] = told.webhook.got
    assert len(message["text"]) <= 2_000
    assert told.alarms[0].headline in message["text"]
    assert message["dashboard"] in message["text"]
    assert all(alarm.headline in message["sentence"] for alarm in told.alarms)


async def test_work_that_waits_is_told_like_every_alert_of_the_status(told: Told, replica: MemoryReplica) -> None:
    replica.commit_commands(AddWork(work="w", work_type="export"))
    replica.advance_time(3_600_000)
    await told.wait(2 * DEBOUNCE_S)
    assert told.webhook.told == [("stalled/export", "firing")]


async def test_each_silent_voter_is_sent_but_no_dead_node_and_no_pause(told: Told, replica: MemoryReplica) -> None:
    replica.commit_commands(join_node("worker"), PauseCluster(paused=True))
    replica.advance_time(600_000)
    replica.override_status(voters=tuple("abcde"), voters_heard=tuple("abc"))
    await told.wait(2 * DEBOUNCE_S)
    assert told.webhook.told == [("voter_silent/d", "firing"), ("voter_silent/e", "firing")]


async def test_a_failing_task_is_sent_without_its_error(told: Told, services: Services) -> None:  # noqa: F811
    services.process.failing_tasks = lambda: {"scaling": "ProviderFailed: password=hunter2"}
    await told.wait(2 * DEBOUNCE_S)
    services.process.failing_tasks = dict
    await told.wait(2 * DEBOUNCE_S)
    assert told.webhook.told == [("task_failing", "firing"), ("task_failing", "resolved")]
    assert "scaling" in told.webhook.got[0]["text"]
    assert "hunter2" not in str(told.webhook.got)


@pytest.mark.parametrize("next_leader", ["b", None])
async def test_a_loss_of_leadership_resolves_no_alert(
    told: Told, replica: MemoryReplica, next_leader: str | None
) -> None:
    told.alarms = (DISK,)
    await told.wait(2 * DEBOUNCE_S)
    replica.override_status(role="voter", leader_id=next_leader)
    await told.wait(3 * DEBOUNCE_S)
    assert ("disk_filling", "resolved") not in told.webhook.told
    replica.override_status(role="voter", leader_id="b")
    told.alarms = (FAILED,)
    await told.wait(3 * DEBOUNCE_S)
    assert ("disk_filling", "resolved") in told.webhook.told
    assert ("failed_tests", "firing") not in told.webhook.told


async def test_short_lived_alert_is_not_sent(told: Told) -> None:
    for _ in range(10):
        told.alarms = (DISK,)
        await told.wait(DEBOUNCE_S / 2)
        told.alarms = ()
        await told.wait(POLL_INTERVAL_S)
    assert told.webhook.told == []


async def test_rejected_notification_is_retried_with_backoff(told: Told) -> None:
    told.alarms = (DISK,)
    told.webhook.status = 503
    await told.wait(3_600)
    assert 5 <= told.webhook.asked <= 15
    told.webhook.status = 200
    await told.wait(700)
    assert told.webhook.told == [("disk_filling", "firing")]


async def test_nothing_that_a_program_printed_is_sent(told: Told) -> None:
    told.alarms = (FAILED,)
    await told.wait(2 * DEBOUNCE_S)
    assert told.webhook.told == [("failed_tests", "firing")]
    assert "hunter2" not in str(told.webhook.got)


async def test_a_voter_without_a_leader_says_so_and_one_that_follows_says_nothing(
    told: Told,
    replica: MemoryReplica,
) -> None:
    told.alarms = (DISK,)
    replica.override_status(role="voter", leader_id="b")
    await told.wait(3 * DEBOUNCE_S)
    assert told.webhook.told == []
    replica.override_status(leader_id=None)
    await told.wait(3 * DEBOUNCE_S)
    assert told.webhook.told == [("no_leader", "firing")]


def remove_key_usage(authority: KeyPair) -> bytes:
    """Return the CA's certificate as `openssl req -x509` would create it."""
    old, key = load_ca_certificate_and_key(authority)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, key.public_key(), old.serial_number, old.not_valid_before_utc, old.not_valid_after_utc
    )
    for extension in old.extensions:
        if not isinstance(extension.value, x509.KeyUsage):
            builder = builder.add_extension(extension.value, extension.critical)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


@pytest.mark.parametrize(
    ("ca_file", "is_trusted"),
    [("ca.crt", True), ("plain-ca.crt", True), ("other-ca.crt", False), ("absent.crt", False)],
)
async def test_a_private_ca_is_trusted_only_if_the_environment_names_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ca_file: str, is_trusted: bool
) -> None:
    now = dt.datetime.now(dt.UTC)
    authority = create_ca_key_pair("chat", now, days=1)
    server_pair = issue_certificate(authority, "chat", False, [], now, days=1)
    (tmp_path / "ca.crt").write_bytes(authority.cert)
    (tmp_path / "plain-ca.crt").write_bytes(remove_key_usage(authority))
    (tmp_path / "other-ca.crt").write_bytes(create_ca_key_pair("other", now, days=1).cert)
    (tmp_path / "chat.pem").write_bytes(server_pair.cert + server_pair.key)
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_context.load_cert_chain(tmp_path / "chat.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / ca_file))

    async def accept_message(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    server = await asyncio.start_server(accept_message, "127.0.0.1", 0, ssl=server_context)
    async with server, create_webhook_client() as http:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}/hook"
        if is_trusted:
            assert (await http.post(url)).status_code == 204
        else:
            with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
                await http.post(url)


@pytest.mark.parametrize("mention", ["@everyone", "@here", "<!channel>", "<@123>", "<users/all>"])
async def test_a_name_that_a_user_chose_mentions_nobody_in_a_chat(told: Told, mention: str) -> None:
    told.alarms = (render_alert([AlertCondition("dead_letters", f"a:{mention} failed")]),)
    await told.wait(2 * DEBOUNCE_S)
    [message] = told.webhook.got
    assert mention not in message["text"]
    assert mention in message["text"].replace("\N{ZERO WIDTH SPACE}", "")
    assert mention in message["sentence"]
