"""The choice between a checkpoint directory and its archive after a job has ended with its machine."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from executors.jobs.checkpoint_archive import get_marker_path, is_directory_as_new_as_archive
from executors.jobs.checkpoint_recovery import WRITE_BACK_S, distrust_unsynced_saves


@pytest.mark.parametrize(
    ("files", "alive_s", "exit_record", "is_trusted"),
    [
        pytest.param({"net": "cut o"}, 8, "", False, id="power cut after a save"),
        pytest.param({"net": "whole"}, 2 * WRITE_BACK_S, "", True, id="power cut long after a save"),
        pytest.param({"train.log": "line"}, 8, "", True, id="only a log has changed"),
        pytest.param({"stdout.txt": "line", "gpu.csv": "1"}, 8, "", True, id="only other logs have changed"),
        pytest.param({"state.txt": "cut o"}, 8, "", False, id="power cut after a save as text"),
        pytest.param({"net": "whole", "done": ""}, -5, "{}", True, id="save during a reboot"),
        pytest.param({"net": ""}, -5, "{}", False, id="exit record has overtaken the save"),
    ],
)
def test_a_save_is_used_only_if_it_has_reached_the_disk(
    tmp_path: Path, files: dict[str, str], alive_s: float, exit_record: str, is_trusted: bool
) -> None:
    directory, marker = tmp_path / "w", get_marker_path(tmp_path / "w")
    directory.mkdir()
    marker.write_text("digest")
    os.utime(marker, (0, 0))
    for name, text in files.items():
        (directory / name).write_text(text)
    (tmp_path / "checkpoint").symlink_to(directory)
    (tmp_path / "exit.json").write_text(exit_record)
    (tmp_path / "lease").touch()
    os.utime(tmp_path / "lease", (0, directory.stat().st_mtime + alive_s))
    distrust_unsynced_saves(tmp_path)
    assert is_directory_as_new_as_archive(directory, "digest") == is_trusted
    assert {path.name: path.read_text() for path in directory.iterdir()} == files
    marker.write_text("later")
    distrust_unsynced_saves(tmp_path)
    assert is_directory_as_new_as_archive(directory, "later")
