"""Messages about an expiring or expired certificate give the advice that fits its cause and its installation."""

from __future__ import annotations

import datetime as dt
import ssl
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.cli.core.context import format_connection_error_hint
from ringrift_cluster.client import Problem, Unreachable
from ringrift_cluster.node.doctor.certificate import check_certificate
from ringrift_cluster.node.doctor.network import VoterAddress, check_network
from ringrift_cluster.protocol.certificate_errors import RENEWAL_ADVICE
from ringrift_cluster.protocol.http_errors import describe_error
from ringrift_cluster.security.tls import FLEET_CERTIFICATE_FILE, NodeTlsContexts, TlsFiles, client_context
from tests.support.pki import Authority


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest.fixture
def expiry_error(authority: Authority) -> ssl.SSLCertVerificationError:
    """The error that OpenSSL raises in a handshake with a server whose certificate has expired."""
    files = authority.files("v1", authority.make("v1", days=5, age=10))
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_context.load_cert_chain(str(files.cert), files.key)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context(authority.ca).wrap_bio(to_client, to_server, server_hostname="localhost")
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    with pytest.raises(ssl.SSLCertVerificationError) as raised:
        client.do_handshake()
    return raised.value


@pytest.mark.parametrize(
    ("file_name", "command"), [(FLEET_CERTIFICATE_FILE, "fleet renew-certs`"), ("own.crt", "cluster certs renew v1`")]
)
def test_the_advice_fits_the_installation(authority: Authority, file_name: str, command: str) -> None:
    files = authority.files("v1", authority.make("v1", days=30, age=25))
    assert files.cert is not None
    tls = NodeTlsContexts(replace(files, cert=files.cert.rename(authority.directory / file_name)))
    (check,) = check_certificate(tls, dt.datetime.now(dt.UTC))
    assert command in tls.expiry_warning
    assert command in check.remedy


@pytest.mark.parametrize(("days_later", "status"), [(0, "ok"), (25, "warning"), (31, "failed")])
def test_doctor_reports_the_remaining_time(authority: Authority, days_later: int, status: str) -> None:
    now = dt.datetime.now(dt.UTC) + dt.timedelta(days=days_later)
    assert [check.severity for check in check_certificate(NodeTlsContexts(authority.issue("v1")), now)] == [status]
    assert check_certificate(NodeTlsContexts(TlsFiles(authority.ca)), now) == []


async def test_an_expired_certificate_is_not_blamed_on_the_ca(expiry_error: ssl.SSLCertVerificationError) -> None:
    def refuse(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError(str(expiry_error)) from expiry_error

    async with httpx.AsyncClient(transport=httpx.MockTransport(refuse)) as http:
        _, doctor_check = await check_network(http, [VoterAddress("v1", ("https://v1",))])
    node_message = describe_error(httpx.ConnectError(str(expiry_error)))
    cli_hint = format_connection_error_hint(
        Unreachable(Problem(detail=str(expiry_error))), "https://v1", Path("ca.crt")
    )
    for advice in (doctor_check.remedy, node_message, cli_hint):
        assert RENEWAL_ADVICE in advice
        assert "ca.crt" not in advice
