"""Users who play against models on a node share its two engine processes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from executors.agent.interactive.play import MAX_PROGRAMS, REPLACEABLE_AFTER_S, PlayEnginePool, TooManyPlayRequests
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


async def test_third_model_waits_until_an_engine_has_been_idle(games: PlayEnginePool, tmp_path: Path) -> None:
    for model in "ab":
        assert len(await games.play(model, (), 2, 60)) == 2
    with pytest.raises(TooManyPlayRequests):
        await games.play("c", (), 1, 60)
    assert await games.play("a", ("1",), 2, 60), "those that are there answer on"
    Clock.now_s += REPLACEABLE_AFTER_S
    assert await games.play("c", (), 1, 60)
    assert len(list((tmp_path / "played").iterdir())) == MAX_PROGRAMS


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
