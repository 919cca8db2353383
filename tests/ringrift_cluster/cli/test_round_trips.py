"""The requests and the bytes of a command must not grow with data that the command does not show."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.player_names import fetch_player_names, fetch_rated_player_names
from ringrift_cluster.cli.core.work_names import fetch_work_names
from ringrift_cluster.client import Client
from ringrift_cluster.operations import lookups
from statemachine.commands.work import AddWork
from tests.support.fake_voters import FakeVoter
from tests.support.http_server import serve_app
from tests.support.large_states import HARNESS, ClusterSize, build_aged_state, list_config_keys
from tests.support.training_jobs import start_training_job

SIZE = ClusterSize(nodes=1, gpus=1, configs=1, models=160, matches=2_000, waiting=1, files=1)
(CONFIG,) = list_config_keys(SIZE)


@dataclass
class Traffic:
    """Wraps an application, and records its requests and the size of its responses."""

    app: ASGIApp
    paths: list[str] = field(default_factory=list)
    response_bytes: int = 0
    #: If set, each request for loss curves waits here.
    curves_barrier: asyncio.Barrier | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def count_and_send(message: Message) -> None:
            self.response_bytes += len(message.get("body", b""))
            await send(message)

        self.paths.append(scope["path"])
        if self.curves_barrier and scope["path"].endswith("/losses"):
            await self.curves_barrier.wait()
        await self.app(scope, receive, count_and_send)

    def clear(self) -> None:
        self.paths, self.response_bytes = [], 0


@pytest.fixture(scope="module")
def recorded_server(server: tuple[Services, str]) -> Iterator[tuple[Traffic, str]]:
    traffic = Traffic(create_app(server[0]))
    with serve_app(traffic) as url:
        yield traffic, url


@pytest.fixture
def traffic(recorded_server: tuple[Traffic, str]) -> Traffic:
    recorded_server[0].clear()
    recorded_server[0].curves_barrier = None
    return recorded_server[0]


@pytest.fixture
def url(voter: FakeVoter, recorded_server: tuple[Traffic, str]) -> str:
    return recorded_server[1]


@pytest.mark.parametrize("options", [[], ["--history"]])
def test_elo_names_all_models_with_one_request(
    cli: Any, voter: FakeVoter, traffic: Traffic, options: list[str]
) -> None:
    voter.adopt(build_aged_state(SIZE))
    words = cli("elo", CONFIG, *options).replace("@", " ").split()
    assert {f"g{generation}" for generation in range(1, 150)} <= set(words)
    assert traffic.paths.count("/players") == 1


def test_derived_player_names_equal_those_of_the_cluster(voter: FakeVoter, url: str) -> None:
    voter.adopt(build_aged_state(SIZE))
    models = list(voter.machine.state.models.values())[:5]
    engines = ("", f"@{HARNESS}", "@other:8", f"@{HARNESS}/options:1a2b3c4d5e6f", "/options:1a2b3c4d5e6f")
    generations = {f"{model.digest}{engine}": model.generation for model in models for engine in engines}
    # The cluster has no model with this digest, so only its generation resembles that of another model.
    generations |= {"random": -1, f"{'f' * 64}@{HARNESS}": models[0].generation}
    with Client(url) as client:
        expected = fetch_player_names(client, ((CONFIG, player) for player in generations))
        names = fetch_rated_player_names(client, CONFIG, generations)
    assert names == {player: name for (_, player), name in expected.items()}


@pytest.mark.parametrize("command", ["work show needle", "work show nee...item", "why needle"])
def test_an_abbreviated_id_costs_the_same_in_a_long_queue(
    cli: Any, voter: FakeVoter, traffic: Traffic, command: str
) -> None:
    voter.commit_commands(AddWork("needle-item", "probe"))
    cli(*command.split())
    requests, response_bytes = len(traffic.paths), traffic.response_bytes
    voter.commit_commands(*(AddWork(f"hay-{number}", "hay") for number in range(200)))
    traffic.clear()
    cli(*command.split())
    assert traffic.paths.count("/work/needle-item") == 1
    assert len(traffic.paths) == requests
    assert traffic.response_bytes < 1.5 * response_bytes


def test_a_terminal_asks_for_no_names_of_work_that_a_user_has_added(
    cli: Any, voter: FakeVoter, traffic: Traffic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(CliContext, "shows_names", True)
    voter.commit_commands(*(AddWork(f"hay-{number}", "hay") for number in range(60)))
    assert "hay-59" in cli("work", "list")
    assert "/work_names" not in traffic.paths


@pytest.mark.parametrize("filler", ["a", "a" * 100, ":" * 100])
def test_names_are_found_among_many_ids_of_any_length(voter: FakeVoter, url: str, filler: str) -> None:
    voter.commit_commands(start_training_job(voter.commit_commands, CONFIG, 1, "a"))
    (job_id,) = voter.machine.state.jobs
    with Client(url) as client:
        assert list(fetch_work_names(client, [*(f"{filler}{number}" for number in range(1_500)), job_id])) == [job_id]


def test_a_response_without_pages_is_compressed(cli: Any, voter: FakeVoter, traffic: Traffic) -> None:
    voter.adopt(build_aged_state(SIZE))
    output = cli("state", "dump", "--table", "models", "--json")
    assert len(json.loads(output)["tables"]["models"]) == SIZE.models
    assert traffic.response_bytes < len(output) / 2


def test_losses_finds_its_jobs_at_once_and_reads_their_curves_concurrently(
    cli: Any, voter: FakeVoter, traffic: Traffic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lookups, "MAX_SCANNED_ROWS", 1)
    for generation in range(1, 5):
        voter.commit_commands(start_training_job(voter.commit_commands, CONFIG, generation, "a"))
    traffic.curves_barrier = asyncio.Barrier(4)
    runs = json.loads(cli("losses", CONFIG, "--last", "4", "--json"))
    assert [run["run"] for run in runs] == ["g4", "g3", "g2", "g1"]
    assert sum("jobs" in path for path in traffic.paths) == 1 + len(runs)
