"""Game engines for interactive play, run as real processes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from executors.agent.interactive import engine_process
from executors.agent.interactive.engine_process import EngineProcess
from executors.engines.protocol import BadMove, EngineResponseError
from statemachine.settings.templates import Template
from tests.executors import sticks

Starts = Callable[..., EngineProcess]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Starts]:
    made: list[EngineProcess] = []
    (tmp_path / "model").write_text("none")

    def one(program: Template | str, **options: Any) -> EngineProcess:
        if isinstance(program, str):
            path = tmp_path / f"{len(made)}.py"
            path.write_text(program)
            program = Template(argv=(sys.executable, str(path)))
        made.append(EngineProcess(tmp_path / str(len(made)), program, tmp_path / "model", "sticks_2p", {}, **options))
        return made[-1]

    yield one
    for program in made:
        program.close()
        program.wait_for_exit()


def test_model_moves_until_the_humans_turn_or_the_end_of_the_game(tmp_path: Path, start: Starts) -> None:
    program = start(sticks.program(tmp_path))
    first, now = program.play_model_moves([], 2)
    assert (first.player, first.choice, first.move, now.player) == (1, "1", ((0, 20),), 2)
    with pytest.raises(BadMove, match="take 1 to 3"):
        program.play_model_moves(["1", "4"], 2)
    assert program.play_model_moves(["1"], 2) == (now,), "nothing has changed"
    *_, end = program.play_model_moves(["1", *["3", "1"] * 4, "3"], 2)
    assert (end.moves, end.value) == ({}, (1.0, 0.0))


def test_idle_engine_exits_and_cleans_up(tmp_path: Path, start: Starts) -> None:
    now_s = 0.0
    program = start(sticks.program(tmp_path), clock=lambda: now_s)
    assert program.play_model_moves([], 1)
    now_s = engine_process.IDLE_S + 1
    program.wait_for_exit()
    assert not program.is_running
    assert not (tmp_path / "0").exists()
    with pytest.raises(EngineResponseError):
        program.play_model_moves([], 1)


@pytest.mark.parametrize(
    ("program", "why"),
    [
        ("raise ValueError('layer-marker')", "layer-marker"),
        ("input(); print('loading')", "loading"),
        ('input(); print(\'{"board": ["."], "moves": {"a": []}}\')', "player"),
        ('input(); print(\'{"board": ["."], "player": 1, "moves": {"a": []}, "choice": "zz"}\')', "zz"),
        ("pass", r"\d+ s"),
        ("import sys; input(); sys.stdout.write('x' * (1 << 21)); input()", "1 MiB"),
    ],
)
def test_unresponsive_engine_is_terminated_with_a_reason(start: Starts, program: str, why: str) -> None:
    started = start(program)
    with pytest.raises(EngineResponseError, match=why):
        started.play_model_moves([], 1)
    started.wait_for_exit()


def test_a_program_that_thinks_for_too_long_is_ended(start: Starts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_process, "RESPONSE_TIMEOUT_S", 0.0)
    program = start("import signal; signal.pause()")
    with pytest.raises(EngineResponseError, match=r"\b0 s"):
        program.play_model_moves([], 1)
    program.wait_for_exit()


def test_long_games_are_sent_to_the_engine_in_full(tmp_path: Path, start: Starts) -> None:
    """These games exceed the pipe buffer."""
    program = start("import json; print(json.dumps({'board': [str(len(json.loads(input())['moves']))]}))")
    (turn,) = program.play_model_moves(["x" * 90] * 5_000, 1)
    assert turn.board == ("5000",)
