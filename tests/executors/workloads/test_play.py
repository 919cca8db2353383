"""The built-in program for interactive play, with a real network."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.interactive.engine_process import EngineProcess
from executors.agent.interactive.play import BUILT_IN
from executors.engines.protocol import BadMove, EngineResponseError
from executors.workloads import init
from executors.workloads.contract import StopSignal


def start(tmp_path: Path, config: str, model: Path) -> EngineProcess:
    return EngineProcess(tmp_path / "played", BUILT_IN, model, config, {})


@pytest.fixture
def net(tmp_path: Path) -> Path:
    words = ["--config", "hex8_3p", "--channels", "4", "--blocks", "0", "--job-dir", str(tmp_path)]
    assert init.main(words, StopSignal()) == 0
    return tmp_path / "out/model.pt"


def test_two_models_answer_a_person_until_somebody_has_won(tmp_path: Path, net: Path) -> None:
    program = start(tmp_path, "hex8_3p", net)
    try:
        *others, now = program.play_model_moves([], 3)
        assert [turn.player for turn in others] == [1, 2]
        assert now.moves.keys() == {str(column) for column in range(1, 10)}
        assert sum(now.value) == pytest.approx(1, abs=0.03)
        assert sum(share for *_, share in now.policy) == pytest.approx(1, abs=0.1)
        moves = [turn.choice for turn in others]
        for wrong in ("10", "x", "\u00b2"):
            with pytest.raises(BadMove, match=repr(wrong)):
                program.play_model_moves([*moves, wrong], 3)
        with pytest.raises(BadMove, match=r"\b1\b"):
            program.play_model_moves(["1"] * 6, 1)
        end = program.play_model_moves(["5", "1", "2", "5", "1", "2", "5", "1", "2", "5"], 3)[-1]
        assert end.value == (1, 0, 0)
        with pytest.raises(BadMove, match="'3'"):
            program.play_model_moves(["5", "1", "2", "5", "1", "2", "5", "1", "2", "5", "3"], 3)
    finally:
        program.close()
        program.wait_for_exit()


def test_a_model_of_another_engine_says_how_it_can_be_played(tmp_path: Path) -> None:
    for config in ("hex8_3p", "othello"):
        program = start(tmp_path, config, Path(__file__))
        with pytest.raises(EngineResponseError, match=r"\[play\]"):
            program.play_model_moves([], 1)
        program.wait_for_exit()
