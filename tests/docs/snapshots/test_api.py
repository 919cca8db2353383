"""Whole error responses of the API, and the messages of its client and of the TLS files."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from syrupy.assertion import SnapshotAssertion

from ringrift_cluster.api.context import Services
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.problems import MEDIA_TYPE
from ringrift_cluster.security.tls import NodeTlsContexts, TlsError, TlsFiles
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import PauseCluster
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.replica import NEVER_MS
from tests.ringrift_cluster.api.conftest import (  # noqa: F401 - fixtures
    CHAMPION,
    CONFIG,
    auth_client,
    client,
    guarded,
    orders,
    replica,
    services,
)
from tests.ringrift_cluster.api.guarded import bearer
from tests.ringrift_cluster.api.routes import test_pipeline as pipelines
from tests.ringrift_cluster.api.routes import test_voters as voters
from tests.ringrift_cluster.api.routes.test_admin import JOIN_OUTDATED_WORKER
from tests.ringrift_cluster.conftest import level  # noqa: F401 - a fixture
from tests.support.memory_replica import MemoryReplica
from tests.support.pki import Authority

# ruff: noqa: F811 - tests take the imported fixtures as parameters

#: method and path, and the body as bytes or as a value to encode
Request = tuple[str, Any]

BRANCH = {"parent": CONFIG, "name": "x"}
REFUSALS: dict[str, list[Request]] = {
    "requests": [
        ("GET /nowhere", None),
        ("PUT /status", None),
        ("POST /gossip", None),
        ("GET /work?limit=0", None),
        ("GET /events?kinds=WorkQueud", None),
        ("POST /work/add", {}),
        ("POST /work/add", b'{"work_type": "a",}'),
        ("POST /work/add", {"work_type": "self play"}),
        ("POST /work/add", {"work_type": "a", "paramz": {}}),
        ("POST /work/add", {"work_type": "a", "inputs": [{"name": "net", "digest": "abc"}]}),
    ],
    "work": [
        ("POST /work/add", []),
        ("POST /work/add", {"work_type": "a", "work_id": "w", "template": "selfpaly"}),
        ("POST /work/add", {"work_type": "a", "work_id": "w", "depends_on": ["nothing"]}),
        ("POST /work/complete", {"work_id": "sp-9"}),
        ("POST /work/complete", {"work_id": "sp-0", "node_id": "other"}),
        (f"GET /artifacts/{CHAMPION}", None),
    ],
    "settings": [
        ("PUT /settings/timng", {"value": {}}),
        ("PUT /settings/timing", {"value": {"timeout_ms": {"trainig": "1h"}}}),
        ("PUT /settings/artifacts", {"value": {"copies": {"models": 3}}}),
        ("PUT /settings/host/h9", {"value": {"gateway": "a", "address": "u@10.0.0.9", "user": "u"}}),
        ("POST /admin/election/start", {"target": "z"}),
        ("POST /projects/select", {"version": "previous"}),
        ("POST /projects/add", {"project": "othello", "version": {"digest": "0" * 64}}),
    ],
    "matches": [
        ("GET /tournament/bracket", None),
        *(
            ("POST /tournament/start", {"config": CONFIG, "players": players})
            for players in ("champion,g12", "champion,000000", "champion,g1", "champion", "g7-g9")
        ),
        ("POST /tournament/start", {"config": CONFIG, "players": "champion,g2", "rounds": 3}),
        ("POST /abtest/create", {"config": CONFIG, "model_a": "g2@version:1a2b", "model_b": "g2"}),
        ("POST /ssh_tournament/run", {"run_id": "r", "board": "square8", "tiers": "D1"}),
        ("POST /games/play", {"config": CONFIG, "player": 3}),
    ],
    "experiments": [
        ("POST /branches/start", BRANCH),
        ("POST /branches/start", {**BRANCH, "changes": {"players": 3}}),
        ("POST /branches/start", {**BRANCH, "changes": {"enabled": False}}),
        ("POST /cmaes/start", {"config": CONFIG}),
        ("POST /cmaes/start", {"search_id": "s", "space": {"x": {"low": 2, "high": 1}}}),
    ],
}


async def transcript(http: httpx.AsyncClient, requests: Iterable[Request], **headers: str) -> str:
    """Send requests that must fail, and return each with its whole response."""
    exchanges = []
    for target, body in requests:
        content = b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        response = await http.request(*target.split(), content=content, headers=headers)
        assert response.headers["content-type"] == MEDIA_TYPE, (target, response.text)
        request = f"{target} {content.decode('ascii', 'backslashreplace')}".rstrip()
        exchanges.append(f"{request}\n{json.dumps(response.json(), indent=2)}")
    return "\n\n".join(exchanges)


def error_of(kind: type[Exception], action: Callable[..., object], *arguments: Any, **options: Any) -> str:
    with pytest.raises(kind) as raised:
        action(*arguments, **options)
    return str(raised.value)


@pytest.mark.parametrize("topic", REFUSALS)
async def test_refusals(topic: str, client: httpx.AsyncClient, snapshot: SnapshotAssertion) -> None:
    assert await transcript(client, REFUSALS[topic]) == snapshot


@pytest.mark.parametrize("level", [MINIMUM_FEATURE_LEVEL])
async def test_feature_level_refusals(
    client: httpx.AsyncClient, replica: MemoryReplica, snapshot: SnapshotAssertion
) -> None:
    replica.commit_commands(JOIN_OUTDATED_WORKER)
    requests = [
        ("POST /admin/feature-level", {"level": SUPPORTED_FEATURE_LEVEL + 1}),
        ("POST /admin/feature-level", {"level": SUPPORTED_FEATURE_LEVEL}),
    ]
    assert await transcript(client, requests) == snapshot


async def test_token_refusals(auth_client: httpx.AsyncClient, snapshot: SnapshotAssertion) -> None:
    status = [("GET /status", None)]
    texts = [await transcript(auth_client, status)]
    texts += [await transcript(auth_client, status, **bearer(token)) for token in ("unknown", "revoked", "join")]
    texts.append(await transcript(auth_client, [("POST /work/claim", {"node_id": "gpu-2"})], **bearer("node")))
    assert "\n\n".join(texts) == snapshot


async def test_probe_failures(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, snapshot: SnapshotAssertion
) -> None:
    services.process.loop_ages = lambda: {"consensus": 31.0}
    lines = (await client.get("/health")).json()["problems"]
    for change in ({"ready": False}, {"leader_id": None}, {"halted": "it diverged"}):
        replica.override_status(**change)
        lines.append((await client.get("/ready")).json()["reason"])
    services.process.closing = lambda: True
    lines.append((await client.get("/ready")).json()["reason"])
    assert "\n".join(lines) == snapshot


async def test_shutdown_responses(
    client: httpx.AsyncClient, replica: MemoryReplica, snapshot: SnapshotAssertion
) -> None:
    of_leader = (await client.post("/admin/shutdown")).text
    replica.override_status(role="voter", leader_id="b")
    assert f"{of_leader}\n{(await client.post('/admin/shutdown')).text}" == snapshot


@pytest.mark.parametrize(("heard", "age_ms"), [(("a",), 12_000), (("a", "b"), NEVER_MS)], ids=["no quorum", "quorum"])
async def test_voters_without_a_leader(
    heard: tuple[str, ...],
    age_ms: int,
    client: httpx.AsyncClient,
    services: Services,
    replica: MemoryReplica,
    snapshot: SnapshotAssertion,
) -> None:
    replica.override_status(role="voter", leader_id=None, voters_heard=heard, contact_age_ms=age_ms)
    voters.ask(services, {})
    listing = await voters.listed(client)
    assert "\n".join([*(f"{row.node_id}: {row.detail}" for row in listing.voters), listing.note]) == snapshot


def test_pipeline_stages(snapshot: SnapshotAssertion) -> None:
    validating, paused = pipelines.with_export(), pipelines.with_export()
    validating.apply_steps(RegisterArtifact(CHAMPION, 1_000, "model", pipelines.CONFIG, "a"))
    paused.apply_steps(PauseCluster(True, "power"))
    clusters = {"new": pipelines.with_export(), "validating": validating, "exporting": pipelines.exporting()}
    stages = {name: pipelines.states(cluster) for name, cluster in {**clusters, "paused": paused}.items()}
    assert json.dumps(stages, indent=2) == snapshot


def test_client_errors(snapshot: SnapshotAssertion) -> None:
    lines = [error_of(ValueError, Client, address) for address in ("", "a:99999", "a:8770/status")]
    lines.append(error_of(ValueError, Client, "a:8770", token="two\nlines"))
    assert "\n".join(lines) == snapshot


def test_tls_file_errors(tmp_path: Path, snapshot: SnapshotAssertion) -> None:
    authority = Authority(tmp_path / "pki")
    good, other = authority.issue("v1"), authority.issue("v2")
    lines = [error_of(TlsError, NodeTlsContexts, replace(good, key=other.key))]
    saved, text = tmp_path / "saved.crt", good.ca.read_bytes()
    for content in (b"junk", text.decode().encode("utf-16"), text.replace(b"\n", b"\r")):
        saved.write_bytes(content)
        lines.append(error_of(TlsError, NodeTlsContexts, TlsFiles(saved)))
    tls = NodeTlsContexts(good)
    authority.revoke("v1")
    tls.refresh()
    lines.append(tls.warning_message)
    (authority.directory / "ca.crl").unlink()
    tls.refresh()
    lines.append(tls.warning_message)
    authority.revoke("v2")
    tls = NodeTlsContexts(authority.issue("v1"))
    authority.files("v1", authority.make("v3"))
    tls.refresh()
    lines.append(tls.warning_message)
    assert "\n".join(lines).replace(str(tmp_path), "TMP") == snapshot
