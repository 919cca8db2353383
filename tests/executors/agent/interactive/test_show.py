"""Users who view games on a node share its two viewer processes and their cached results."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from executors.agent.interactive import show
from executors.agent.interactive.show import (
    BUILT_IN,
    MAX_PENDING_REQUESTS,
    MAX_PROGRAMS,
    GameDisplayError,
    GameViewCache,
    TooManyGameViewRequestsError,
)
from executors.agent.program_secrets import ProgramSecrets
from executors.engines.positions import Position
from statemachine.types import Needs
from tests.support.memory_replica import MemoryReplica

GAME = (Position(board=(".",)),)


@pytest.fixture
def games(tmp_path: Path) -> GameViewCache:
    async def read(query: Callable[..., Any]) -> Any:
        return SimpleNamespace(
            program=BUILT_IN, config="hex8_2p", params={}, packed=None, needs=Needs(), kind="games", template_name=""
        )

    async def on_disk(call: Callable[..., Any], *args: Any) -> Any:
        return call(*args)

    blobs = SimpleNamespace(touch_if_intact=lambda digest: tmp_path / digest)
    store = SimpleNamespace(blobs=blobs, projects=None, caches=None)
    resources: Any = SimpleNamespace(
        secrets=ProgramSecrets(MemoryReplica()),
        data_dir=tmp_path,
        replica=SimpleNamespace(read=read),
        run_in_disk_pool=on_disk,
        store=store,
    )
    return GameViewCache(resources)


async def test_slow_game_keeps_loading_for_a_repeated_request(
    games: GameViewCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    go_on, places = threading.Event(), []

    def run(place: Path, *_: object) -> tuple[Position, ...]:
        places.append(place)
        assert go_on.wait(30)
        return GAME

    monkeypatch.setattr(show, "run_game_display_program", run)
    for number in range(MAX_PENDING_REQUESTS):
        with pytest.raises(TimeoutError):
            await games.read_game_positions("a", number, 0.01)
    with pytest.raises(TooManyGameViewRequestsError):
        await games.read_game_positions("a", MAX_PENDING_REQUESTS, 0.01)
    go_on.set()
    for _ in range(2):
        asked = [games.read_game_positions("a", number, 30) for number in range(MAX_PENDING_REQUESTS)]
        assert await asyncio.gather(*asked) == [GAME] * MAX_PENDING_REQUESTS
    assert (len(places), len({*places})) == (MAX_PENDING_REQUESTS, MAX_PROGRAMS), "each was read once, two at a time"


async def test_a_game_that_could_not_be_shown_is_tried_again(
    games: GameViewCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    found: list[Any] = [GameDisplayError("no board"), GAME]

    def run(*_: object) -> tuple[Position, ...]:
        if isinstance(one := found.pop(0), Exception):
            raise one
        return one

    monkeypatch.setattr(show, "run_game_display_program", run)
    with pytest.raises(GameDisplayError, match="no board"):
        await games.read_game_positions("a", 1, 30)
    assert await games.read_game_positions("a", 1, 30) == GAME
