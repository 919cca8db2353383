"""Which checkpoint of RingRift's trainer a training resumes from."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from executors.adapters.train import resume_point


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ([], None),
        (["epoch_5", "epoch_10"], "epoch_10"),
        (["epoch_5", "emergency_epoch_7", "emergency_epoch_7_early_stopping"], "emergency_epoch_7"),
        (["epoch_15", "epoch_20", "final_epoch_20"], "epoch_15"),
        (["epoch_15", "emergency_epoch_19"], "epoch_15"),
    ],
)
def test_the_newest_checkpoint_with_an_epoch_left_is_chosen(
    tmp_path: Path, written: list[str], expected: str | None
) -> None:
    for time, name in enumerate(written):
        path = tmp_path / f"checkpoint_{name}.pth"
        path.touch()
        os.utime(path, (time, time))
    chosen = resume_point(tmp_path, ["--epochs", "3", "--seed", "1", "--epochs=20"])
    assert chosen == (expected and tmp_path / f"checkpoint_{expected}.pth")
