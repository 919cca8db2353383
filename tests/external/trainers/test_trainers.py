"""The recorded curves equal the losses that TensorBoard's writer, Lightning and the Hugging Face Trainer reported."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from executors.tracking.curve_names import is_loss_name
from executors.tracking.reader import LossFileReader, build_loss_curves
from executors.tracking.recorder import LossRecorder, find_loss_curve_names
from executors.tracking.run_directories import get_run_directory

PROGRAMS = Path(__file__).with_name("programs.py")


@pytest.mark.long("test-trainers")
@pytest.mark.parametrize("program", ["summary_writer", "lightning_csv", "hugging_face", "hugging_face_tensorboard"])
def test_curves_recorded_during_a_run_match_the_trainer(tmp_path: Path, program: str) -> None:
    job, reader = tmp_path / "job", LossFileReader(tmp_path)
    (job / "out").mkdir(parents=True)
    recorder = LossRecorder(job, get_run_directory(tmp_path / "losses", "c", "w"), None)
    command = [sys.executable, str(PROGRAMS), program, str(job / "out")]
    with (
        (job / "stdout.log").open("wb") as stdout,
        (job / "stderr.log").open("wb") as stderr,
        subprocess.Popen(
            command, cwd=job, stdout=stdout, stderr=stderr, env={**os.environ, "HF_HUB_OFFLINE": "1"}
        ) as process,
    ):
        while process.returncode is None:
            recorder.record_new_losses(time.time())
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(0.05)
    assert process.returncode == 0, (job / "stderr.log").read_text()
    recorder.record_new_losses(time.time(), ended=True)

    expected = json.loads((job / "expected.json").read_text())
    curves = build_loss_curves(reader.read_points("c", "w"), 1000)
    # The Hugging Face Trainer prints four significant digits.
    assert {name: curve.values for name, curve in curves.items() if is_loss_name(name) or name in expected} == {
        name: pytest.approx(values, rel=1e-3) for name, values in expected.items()
    }
    assert all(curve.steps == sorted(set(curve.steps)) for curve in curves.values())
    (job / "losses.json").unlink()
    assert find_loss_curve_names(job, None) == sorted(curves)
