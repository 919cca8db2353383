"""Fixtures for the API over an in-memory replica of a small, populated cluster."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
from starlette.responses import Response

from executors.jobs.logs import JobLogReader
from executors.storage.store import BlobStore
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import (
    InterNodeConnections,
    NodeFileServices,
    NodeProcessControl,
    Services,
    ShutdownRequest,
)
from ringrift_cluster.api.examples import BEAT, DIGEST, PEER, RESULT
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.protocol.status import AgentStatus, LoopStatus
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from statemachine.types import Beat, Evidence, Output, Scope
from tests.ringrift_cluster.api.guarded import ROOT, hash_secret
from tests.support.extensions import EXTENSION_PARTS
from tests.support.memory_replica import MemoryReplica

CHAMPION = "c1" * 32
CONFIG = "hex8_2p"
WORKER_FACTS = msgspec.structs.replace(PEER.facts, feature_level=SUPPORTED_FEATURE_LEVEL)
JOIN_WORKER = JoinPeer("gpu-1", PEER.incarnation, PEER.boot_id, "follower", PEER.address, WORKER_FACTS)


class DirectHeartbeats:
    """Proposes each heartbeat as a command immediately."""

    def __init__(self, replica: MemoryReplica) -> None:
        self._replica = replica

    async def record(self, beat: Beat) -> int:
        (refused,) = self._replica.commit_commands(RecordHeartbeats(beats=(beat,)))
        assert isinstance(refused, dict)
        if beat.peer in refused:
            raise Refused(Code(refused[beat.peer]), f"peer {beat.peer!r} was not taken")
        return self._replica.machine.index


def stage() -> Stage:
    return Stage(template="selfplay")


def train_model(replica: MemoryReplica, number: int, digest: str) -> None:
    """Let a worker train a model."""
    replica.commit_commands(AddWork(work=f"t-{number}", work_type="training", config=CONFIG))
    (granted,) = replica.commit_commands(ClaimWork(claim=f"ct-{number}", peer="worker", work_types=("training",)))
    assert isinstance(granted, list)
    output = Output(path="model.pt", digest=digest, size_bytes=10, kind="model")
    replica.commit_commands(CompleteJob(job=granted[0]["job"], fence=granted[0]["fence"], outputs=(output,)))


def populate_cluster(replica: MemoryReplica) -> None:
    """Add a peer, a champion, a candidate, a gauntlet, a match, one finished item and two open items."""
    game = GameConfig(initial=stage(), selfplay=Selfplay(stage()), training=Training(stage()), gate=Gate(stage()))
    replica.commit_commands(
        ChangeSetting("template/selfplay", settings_codec.encode(Template(argv=("python", "-V")))),
        ChangeSetting(f"config/{CONFIG}", settings_codec.encode(game)),
        JOIN_WORKER,
    )
    train_model(replica, 0, CHAMPION)
    replica.commit_commands(PromoteModel(config=CONFIG, model=CHAMPION, previous="", evidence=Evidence(kind="initial")))
    train_model(replica, 1, DIGEST)
    replica.commit_commands(
        StartGauntlet(gauntlet="g-0", config=CONFIG, candidate=DIGEST, opponent=f"{CHAMPION}@policy-only"),
        RecordMatch(match="m-0", config=CONFIG, result=RESULT),
        AddWork(work="sp-0", work_type="selfplay", config=CONFIG),
        AddWork(work="sp-9", work_type="selfplay", config=CONFIG, template="selfplay", priority=40),
        ClaimWork(claim="c-0", peer="worker", work_types=("selfplay",)),
    )


@pytest.fixture
def replica(level: int) -> MemoryReplica:
    made = MemoryReplica(level=level)
    populate_cluster(made)
    return made


@pytest.fixture
def works_here(replica: MemoryReplica) -> None:
    """Make this node the only schedulable node."""
    idle = msgspec.structs.replace(WORKER_FACTS, cpu_slots=0)
    replica.commit_commands(
        msgspec.structs.replace(JOIN_WORKER, facts=idle),
        JoinPeer("a", PEER.incarnation, "b0", "voter", "http://10.0.0.1:8770", WORKER_FACTS),
    )


@pytest.fixture
def orders() -> list[ShutdownRequest]:
    return []


async def feed(scope: Any, receive: Any, send: Any) -> None:
    """Replace the feed router with a stub that sends one line in the media type of the path."""
    media = "application/msgpack" if scope["path"].endswith("entries") else "application/octet-stream"
    headers = {"ringrift-index": "1"}
    await Response(b"frames", media_type=media, headers=headers)(scope, receive, send)


@pytest.fixture
def services(replica: MemoryReplica, orders: list[ShutdownRequest], tmp_path: Path) -> Services:
    return Services(
        replica=replica,
        extensions=EXTENSION_PARTS,
        heartbeats=DirectHeartbeats(replica),
        agent=lambda: AgentStatus(healthy=True, jobs_active=2, last_pass_at_ms=1_700_000_000_000),
        voters={"a": "http://10.0.0.1:8770", "b": "http://10.0.0.2:8770"},
        history=HistoryStore(tmp_path / "history.sqlite"),
        files=NodeFileServices(BlobStore(tmp_path / "blobs"), JobLogReader(tmp_path)),
        process=NodeProcessControl(
            orders.append,
            loop_ages=lambda: {"consensus": 0.01},
            loops=lambda: {"placement": LoopStatus(enabled=True, running=True, last_run=1.7e9)},
            counters=lambda: {"raft_fsyncs_total": 7, "raft_turn_max_seconds": 0.002},
        ),
        links=InterNodeConnections(feed=feed),
    )


@pytest.fixture
async def client(services: Services) -> AsyncIterator[httpx.AsyncClient]:
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as made:
        yield made


@pytest.fixture
def beat() -> Beat:
    return msgspec.structs.replace(BEAT, progress=())


@pytest.fixture
def guarded(services: Services, replica: MemoryReplica) -> Services:
    """The populated cluster with a token of each kind."""
    replica.commit_commands(
        *(
            CreateToken(scope, scope, hash_secret(f"{scope}-secret"), "gpu-1" if scope is Scope.NODE else "")
            for scope in Scope
        ),
        CreateToken("revoked", Scope.ADMIN, hash_secret("revoked-secret")),
        CreateToken("expired", Scope.ADMIN, hash_secret("expired-secret"), expires_in_ms=1_000),
        RevokeToken("revoked", "leaked"),
    )
    replica.advance_time(2_000)
    return dataclasses.replace(services, token=ROOT)


@pytest.fixture
async def auth_client(guarded: Services) -> AsyncIterator[httpx.AsyncClient]:
    transport = httpx.ASGITransport(app=create_app(guarded))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as made:
        yield made
