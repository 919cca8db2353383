"""Which checkpoint of RingRift's trainer a training resumes from, and which are deleted."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from executors.adapters.train import delete_weight_averaging_files, find_resume_checkpoint, prune_old_checkpoints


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
    chosen = find_resume_checkpoint(tmp_path, ["--epochs", "3", "--seed", "1", "--epochs=20"])
    assert chosen == (expected and tmp_path / f"checkpoint_{expected}.pth")


def test_only_periodic_checkpoints_with_two_complete_successors_are_deleted(tmp_path: Path) -> None:
    outdated = {"checkpoint_epoch_8.pth", "checkpoint_epoch_8_early_stopping.pth"}
    needed = {"checkpoint_epoch_9.pth", "checkpoint_epoch_10.pth", "checkpoint_epoch_11.pth.tmp", "avg_ckpt_1.pt"}
    needed |= {"checkpoint_epoch_12_early_stopping.pth", "checkpoint_emergency_epoch_1.pth", "best_epoch_1.pth"}
    for name in outdated | needed:
        (tmp_path / name).touch()
    prune_old_checkpoints(tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == needed
    delete_weight_averaging_files(tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == needed - {"avg_ckpt_1.pt"}
