"""Replay and download of the game records of a test, with real files and the real viewer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from executors.agent.interactive.show import GameViewCache
from executors.agent.program_secrets import ProgramSecrets
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.settings.game_configs import Stage
from statemachine.settings.templates import Template
from statemachine.types import Output
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting
from tests.system.dashboard.page import Page

pytestmark = [pytest.mark.long("test-dashboard"), pytest.mark.usefixtures("works_here")]

PGN = '[White "Réti"]\n[Result "0-1"]\n\n1. f3 e5 2. g4 Qh4# 0-1\n\n[White "<b>"]\n[Result "*"]\n\n1. d4 Nf6 *\n'
#: A game in the format of the starter project.
JSONL = '{"moves": [0, 1, 0, 1, 0, 1, 0]}\n'
STARTER_VIEWER = Path(__file__).parents[3] / "ringrift_cluster" / "deploy" / "starter" / "view.py"


@pytest.fixture
def url(services: Services, replica: MemoryReplica, tmp_path: Path) -> Iterator[str]:
    """Serve a gating match whose evaluation has stored a PGN file and a JSON Lines file."""

    async def read(query: Callable[..., Any]) -> Any:
        return query(replica.machine.state)

    async def call(function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    blobs = services.files.blobs
    store = SimpleNamespace(blobs=blobs, projects=None, caches=None)
    resources: Any = SimpleNamespace(
        secrets=ProgramSecrets(MemoryReplica()),
        data_dir=tmp_path,
        replica=SimpleNamespace(read=read),
        run_in_disk_pool=call,
        store=store,
    )
    services.files.read_game = GameViewCache(resources).read_game_positions
    outputs = []
    for name, content, games in (("match.pgn", PGN.encode(), 2), ("match.jsonl", JSONL.encode(), 1)):
        blobs.add(content)
        outputs.append(Output(name, sha256(content).hexdigest(), len(content), "records", {"games": games}))
    replica.commit_commands(
        AddWork("match", "evaluation", CONFIG, gauntlet="g-0"), ClaimWork("match", "a", ("evaluation",))
    )
    replica.commit_commands(CompleteJob("match.1", replica.machine.state.jobs["match.1"].fence, outputs=tuple(outputs)))
    with serve_app(create_app(services)) as url:
        yield url


def replay(page: Page, url: str, content: str) -> None:
    page.open(f"{url}/#gating/g-0")
    page.follow_link(f"#games/{CONFIG}/{sha256(content.encode()).hexdigest()}", "#test-games")


def test_a_pgn_file_is_downloaded_and_shown_as_text(page: Page, url: str) -> None:
    page.open(f"{url}/#gating/g-0")
    page.run_script(
        "URL.createObjectURL = (blob) => { blob.text().then((text) => { window.saved = text }); return '#' }"
    )
    page.run_script("addEventListener('click', (event) => event.target.download && event.preventDefault())")
    page.click("#test-games button[title$='match.pgn']")
    assert page.wait_for_condition(lambda: page.run_script("return window.saved"), "the download") == PGN

    replay(page, url, PGN)
    assert "Qh4#" in page.wait_for_text("Réti", ".lines")
    assert not page.numbers("h1"), "the number of moves is unknown"
    assert not page.count("#replay, #gallery")
    page.click(".game-navigation a")
    assert "Qh4#" not in page.wait_for_text('"<b>"', ".lines")
    assert page.numbers(".game-navigation .dim") == [2, 2]


def test_records_that_the_viewer_of_the_project_cannot_read_are_shown_as_text(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    viewer = Template(("{python}", "-B", str(STARTER_VIEWER), "show", "{games}", "{number}"))
    config = replace(replica.machine.state.configs()[CONFIG], show=Stage("view"))
    replica.commit_commands(change_setting("template/view", viewer), change_setting(f"config/{CONFIG}", config))

    replay(page, url, JSONL)
    page.wait_for(".board")
    assert page.numbers("h1") == [7], "the number of moves"
    assert page.count("#replay .red .highlight") == 4
    replay(page, url, PGN)
    page.wait_for_text("Qh4#", ".lines")
    assert "JSONDecodeError" in page.text("#record-note")
