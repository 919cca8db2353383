from __future__ import annotations

import errno
import os
import re
from pathlib import Path

import pytest

from executors.workloads import evaluation, init, selfplay, training
from executors.workloads.contract import StopSignal, WorkloadError
from tests.executors.workloads import programs

MAINS = {
    "init": init.main,
    "selfplay": selfplay.main,
    "training": training.main,
    "evaluation": evaluation.main,
}


@pytest.mark.parametrize(
    ("workload", "words", "values"),
    [
        ("init", "", "--config"),
        ("selfplay", "--config connect4_2p --games 0", "--games.*1000000"),
        ("selfplay", "--config connect4_2p --engine guess", "--engine.*guess"),
        ("selfplay", "--config connect4_2p --game 5", "--game 5"),
        ("training", "--config connect4_2p", str(training.MAX_SHARDS)),
        ("training", "--config connect4_2p --steps 1 --epochs 1", "--epochs.*--steps"),
        ("evaluation", "--config connect4_2p --a random", "--b"),
        ("evaluation", "--config connect4_2p --a x --b x --temperature nan", "--temperature.*nan"),
    ],
)
def test_bad_argument_prints_one_error_line_and_exits_2(
    workload: str, words: str, values: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ending:
        MAINS[workload](words.split(), StopSignal())
    errors = capsys.readouterr().err
    assert ending.value.code == 2
    assert errors.startswith(f"python -m executors.workloads.{workload}: ")
    assert re.search(values, errors)
    assert errors.count("\n") == 1


@pytest.mark.parametrize(
    ("workload", "words"),
    [
        ("selfplay", "--config connect4_2p --model gone.pt"),
        ("training", "--config connect4_2p --data gone.npz"),
        ("training", "--config connect4_2p --data gone.npz --init gone.pt"),
        ("evaluation", "--config connect4_2p --a gone.pt --b random"),
    ],
)
def test_a_missing_file_is_named_before_anything_is_written(
    workload: str, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(WorkloadError, match=rf"gone\.\w+.*{os.strerror(errno.ENOENT)}"):
        MAINS[workload](words.split(), StopSignal())
    assert not list(tmp_path.iterdir())


@pytest.mark.system
def test_program_error_prints_one_line_on_stderr_and_exits_1(tmp_path: Path) -> None:
    process = programs.start(tmp_path, "evaluation", "--config", "chess_2p", "--a", "random", "--b", "random")
    code, errors = programs.finish(process)
    assert code == 1
    assert re.search("chess_2p.*connect4_2p", errors)
    assert errors.count("\n") == 1
    assert not (tmp_path / "result.json").exists()


def test_an_engine_without_its_network_is_refused(tmp_path: Path) -> None:
    with pytest.raises(WorkloadError, match=f"heuristics.*{os.strerror(errno.ENOENT)}"):
        evaluation.main(
            ["--config", "connect4_2p", "--a", "heuristics", "--b", "random", "--job-dir", str(tmp_path)],
            StopSignal(),
        )
