"""Checks the connections to the voters, and compares this machine's clock with theirs."""

from __future__ import annotations

import asyncio
import socket
import ssl
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass

import httpx
import msgspec

from ringrift_cluster.protocol.certificate_errors import CERTIFICATE_EXPIRED, RENEWAL_ADVICE
from ringrift_cluster.protocol.status import Health
from statemachine.conditions import Condition, Severity
from statemachine.errors import UNDECODABLE

CONNECT_TIMEOUT_S = 5.0
#: Above this clock offset, log timestamps of different nodes are no longer comparable.
CLOCK_WARNING_S = 5.0
#: New certificates are backdated by this much, so a clock that is further behind rejects them.
CLOCK_FAILURE_S = 600.0
CLOCK_FIX = "turn on time synchronization on this machine and the voters (`sudo timedatectl set-ntp true`)"


@dataclass(frozen=True, slots=True)
class VoterAddress:
    node_id: str
    #: Alternative URLs of the voter, such as the one in the cluster state and the one in this node's settings.
    urls: tuple[str, ...]
    #: host:port of the voter's Raft listener. Empty if this node does not connect to it.
    raft: str = ""


async def check_network(http: httpx.AsyncClient, voters: Sequence[VoterAddress]) -> list[Condition]:
    """Check the clock and the connection to each of the other voters."""
    results = await asyncio.gather(*(_check_voter_connectivity(http, voter) for voter in voters))
    clock = check_clock([offset_s for _, offset_s in results if offset_s is not None])
    connections = [check for check, _ in results]
    return [clock, *(connections or [Condition("voters", "no other voter is configured", severity=Severity.SKIPPED)])]


def check_clock(offsets_s: Sequence[float]) -> Condition:
    """Check this machine's clock, given its offset from each voter. Using the median ignores a single wrong clock."""
    if not offsets_s:
        return Condition(
            "clock", "no other voter responded, so the clock cannot be compared", severity=Severity.SKIPPED
        )
    offset_s = min(statistics.median_low(offsets_s), statistics.median_high(offsets_s), key=abs)
    if abs(offset_s) <= CLOCK_WARNING_S:
        return Condition("clock", f"within {abs(offset_s):.1f} s of the voters' clocks", severity=Severity.OK)
    severity = Severity.FAILED if abs(offset_s) > CLOCK_FAILURE_S else Severity.WARNING
    cause = f"{abs(offset_s):.0f} s {'ahead of' if offset_s > 0 else 'behind'} the voters' clocks"
    return Condition("clock", cause, CLOCK_FIX, severity=severity)


async def _check_voter_connectivity(http: httpx.AsyncClient, voter: VoterAddress) -> tuple[Condition, float | None]:
    """Return the check result for one voter and, if it responded, how many seconds the local clock is ahead of it."""
    for url in voter.urls:
        check, offset_s = await _check_voter_http_connection(http, voter.node_id, url)
        if check.severity is Severity.OK:
            return await _check_raft_port(voter) or check, offset_s
    return check, offset_s


async def _check_voter_http_connection(http: httpx.AsyncClient, voter: str, url: str) -> tuple[Condition, float | None]:
    def failed(problem: str, remedy: str) -> tuple[Condition, None]:
        return Condition("voters", f"{voter} at {url} {problem}", remedy, severity=Severity.FAILED), None

    sent_s = time.time()
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            response = await http.get(f"{url}/health")
    except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
        cause, remedy = _diagnose_connection_error(error, voter)
        return failed(f"cannot be reached: {cause}", remedy)
    received_s = time.time()
    address_remedy = f"correct the address of {voter} in the cluster setting"
    try:
        health = msgspec.json.decode(response.content, type=Health)
    except UNDECODABLE:
        return failed(f"responds with status {response.status_code}, but is not a running node", address_remedy)
    # A voter that is listed without an ID uses its address as its ID.
    if voter not in (health.node_id, response.url.host, url.partition("//")[2]):
        return failed(f"responds with a different node ID, {health.node_id}", address_remedy)
    if not health.healthy:
        return failed(f"is failing: {'; '.join(health.problems)}", f"see the log of {voter}")
    # The voter read its clock at some point during the request, so only an offset outside that interval is certain.
    offset_s = min(max(health.timestamp, sent_s), received_s) - health.timestamp
    cause = f"{voter} at {url} responds in {(received_s - sent_s) * 1000:.0f} ms"
    return Condition("voters", cause, severity=Severity.OK), offset_s


async def _check_raft_port(voter: VoterAddress) -> Condition | None:
    """Return a failure if the voter's Raft port does not accept a connection."""
    if not voter.raft:
        return None
    host, _, port = voter.raft.rpartition(":")
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    except OSError as error:
        reason, _ = _diagnose_connection_error(error, voter.node_id)
        cause = f"{voter.node_id} responds over HTTP, but its Raft port {voter.raft} cannot be reached: {reason}"
        return Condition("voters", cause, f"allow TCP port {port} between all voters", severity=Severity.FAILED)
    writer.close()
    return None


def _diagnose_connection_error(error: BaseException, voter: str) -> tuple[str, str]:
    """Return the cause of a failed connection and its fix."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, socket.gaierror):
            return "its host name does not resolve", "correct the name in the cluster setting, or this machine's DNS"
        if isinstance(cause, ssl.SSLCertVerificationError):
            if cause.verify_message == CERTIFICATE_EXPIRED:
                return f"its {CERTIFICATE_EXPIRED}", RENEWAL_ADVICE
            remedy = "check this machine's clock, that tls_ca is the cluster's CA certificate, and that the certificate"
            return f"its certificate is rejected ({cause.verify_message})", f"{remedy} of {voter} lists this address"
        if isinstance(cause, ssl.SSLError):
            return f"the TLS handshake fails ({cause.reason})", "use the same TLS settings on all nodes"
        if isinstance(cause, ConnectionRefusedError):
            return (
                "the connection is refused",
                f"start {voter}, or check that its bind and port settings match this address",
            )
        chained_error = cause.__cause__ or cause.__context__
        cause = cause.exceptions[0] if isinstance(cause, BaseExceptionGroup) else chained_error
    if isinstance(error, httpx.RemoteProtocolError | httpx.ReadError):
        return "it closes the connection", "if the cluster uses TLS, set tls_ca on this node"
    reason = "the request timed out" if isinstance(error, TimeoutError | httpx.TimeoutException) else str(error)
    return reason, f"check that the machine of {voter} is up, and that routes, VPN and firewalls allow this port"
