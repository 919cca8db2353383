"""Fixtures for a server with a fresh voter for each test, and for running commands against that server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from executors.jobs.logs import JobLogReader
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.app import app
from ringrift_cluster.replication.server import ReplicationApp
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Gpu, PeerFacts
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Services, str]]:
    """Start one server for all tests. Each test installs its own voter."""
    services = build_services(FakeVoter("a", tmp_path_factory.mktemp("server")), {"a": "http://127.0.0.1:1"})
    with serve_app(create_app(services)) as url:
        yield services, url


@pytest.fixture
def voter(tmp_path: Path, server: tuple[Services, str], level: int) -> FakeVoter:
    voter = FakeVoter("a", tmp_path, level=level)
    facts = PeerFacts(cpu_slots=4, gpus=(Gpu("GPU-0"),), feature_level=SUPPORTED_FEATURE_LEVEL)
    voter.commit_commands(JoinPeer("gpu-1", 1, "boot", "follower", "http://gpu-1:8770", facts))
    services = server[0]
    services.replica, services.heartbeats, services.files.logs = voter, voter, JobLogReader(tmp_path)
    services.links.feed = ReplicationApp(voter)
    return voter


@pytest.fixture
def url(voter: FakeVoter, server: tuple[Services, str]) -> str:
    return server[1]


@pytest.fixture
def cli(url: str) -> Any:
    def call(*words: str, code: int = 0, text: str | None = None) -> str:
        result = runner.invoke(app, list(words), env={"RINGRIFT_API": url}, input=text)
        assert result.exit_code == code, f"{words}: {result.output} {result.exception}"
        return result.stdout if code == 0 else result.output

    return call
