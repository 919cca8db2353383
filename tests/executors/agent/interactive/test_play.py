"""Users who play against models on a node share its two engine processes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from executors.agent.interactive.play import MAX_PROGRAMS, PlayEnginePool
from executors.agent.program_secrets import ProgramSecrets
from executors.engines.protocol import BadMove, EngineResponseError
from statemachine.types import Needs
from tests.executors import sticks
from tests.support.memory_replica import MemoryReplica

pytestmark = pytest.mark.anyio


class Clock:
    now_s = 1000.0

    def boot_s(self) -> float:
        return self.now_s


@pytest.fixture
async def games(tmp_path: Path) -> AsyncIterator[PlayEnginePool]:
    program = sticks.program(tmp_path)

    async def read(query: Callable[..., Any]) -> Any:
        return SimpleNamespace(
            program=program, config="sticks_2p", params={}, packed=None, needs=Needs(), template_name=""
        )

    async def on_disk(call: Callable[..., Any], *args: Any) -> Any:
        return call(*args)

    def touch(digest: str) -> Path:
        (tmp_path / digest).touch()
        return tmp_path / digest

    resources: Any = SimpleNamespace(
        secrets=ProgramSecrets(MemoryReplica()),
        data_dir=tmp_path,
        replica=SimpleNamespace(read=read),
        run_in_disk_pool=on_disk,
        store=SimpleNamespace(blobs=SimpleNamespace(touch_if_intact=touch), projects=None, caches=None),
        clock=Clock(),
    )
    made = PlayEnginePool(resources)
    yield made
    made.close()


async def test_a_third_model_replaces_an_engine_without_ending_its_game(games: PlayEnginePool, tmp_path: Path) -> None:
    for model in "abc":
        assert len(await games.play(model, (), 2, 60)) == 2
    assert await games.play("a", ("1",), 2, 60)
    assert len(list((tmp_path / "played").iterdir())) == MAX_PROGRAMS


async def test_an_engine_answers_its_requests_before_it_is_replaced(games: PlayEnginePool) -> None:
    replies = await asyncio.gather(*(games.play(model, (move,), 1, 60) for model in "abc" for move in "123"))
    assert [len(reply) for reply in replies] == [2] * 9


async def test_players_share_one_engine_and_an_illegal_move_changes_nothing(
    games: PlayEnginePool, tmp_path: Path
) -> None:
    asked = [games.play("a", (str(number),), 1, 60) for number in (1, 2, 3, 4)]
    *answers, refused = await asyncio.gather(*asked, return_exceptions=True)
    assert [len(answer) for answer in answers if isinstance(answer, tuple)] == [2, 2, 2]
    assert isinstance(refused, BadMove)
    assert len(list((tmp_path / "played").iterdir())) == 1


async def test_programs_end_with_the_node(games: PlayEnginePool, tmp_path: Path) -> None:
    await games.play("a", (), 1, 60)
    games.close()
    with pytest.raises(EngineResponseError):
        await games.play("a", (), 1, 60)
    assert not list((tmp_path / "played").iterdir())
