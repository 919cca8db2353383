from __future__ import annotations

import json
import os
import tempfile
from pathlib import Path

import pytest

from executors.jobs.job_dir import PROGRESS_WINDOW_BYTES, JobDir, delete_stale_checkpoints, id_to_file_name
from executors.process import control as process_control
from executors.results.progress import ProgressReader
from executors.storage.file_copies import link_or_copy, remove_tree
from executors.types import Progress
from statemachine.settings.templates import Template


@pytest.fixture
def folder(tmp_path: Path) -> JobDir:
    made = JobDir(tmp_path, "w/1.1", 4)
    made.out.mkdir(parents=True)
    return made


def write(folder: JobDir, text: str) -> None:
    with (folder.path / "progress.jsonl").open("a") as file:
        file.write(text)


def test_progress_is_the_newest_complete_line_and_is_reported_once(folder: JobDir) -> None:
    assert folder.read_new_progress() is None
    write(folder, '{"counts": {"games": 1}}\n{"counts": {"games": 2}, "total": {"games": 9}}\n{"counts": {"ga')
    assert folder.read_new_progress() == Progress({"games": 2}, {"games": 9})
    assert folder.read_new_progress() is None
    write(folder, 'mes": 3}}\n')
    assert folder.read_new_progress() == Progress({"games": 3})


def test_progress_that_is_no_json_is_passed_over(folder: JobDir) -> None:
    write(folder, '{"counts": {"games": 1}}\nhello\n{"counts": {"games": -4}}\n\n')
    assert folder.read_new_progress() == Progress({"games": 1})


def test_progress_is_read_as_programs_write_it(folder: JobDir) -> None:
    (folder.path / "progress.jsonl").write_bytes(b'\xef\xbb\xbf{"counts": {"games": 3.0}}\n')
    assert folder.read_new_progress() == Progress({"games": 3})
    write(folder, json.dumps({"counts": {"games": 7}, "loss": float("nan"), "of": [{"x": float("-inf")}]}) + "\n")
    assert folder.read_new_progress() == Progress({"games": 7})


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('{"counts": {"loss": NaN}}', "an integer, not a string"),
        ('{"step": 3}', "counts"),
        ("step 3", "JSON"),
    ],
)
def test_invalid_progress_lines_count_as_activity_and_are_reported_once(folder: JobDir, line: str, cause: str) -> None:
    (folder.path / "order.json").touch()
    for length in (1, 2):
        write(folder, line + "\n")
        assert folder.read_new_progress() == Progress({"progress_bytes": length * (len(line) + 1)})
        assert folder.read_new_progress() is None
    (said,) = (folder.path / "stderr.log").read_text().splitlines()
    assert cause in said.replace(line, "")
    assert line in said


def test_another_programs_file_of_that_name_does_not_hide_the_progress_that_is_printed(folder: JobDir) -> None:
    (folder.path / "stdout.log").write_text("7 games\n")
    write(folder, '{"step": 3}\n')
    printed = ProgressReader(folder.path, Template(argv=("p",), progress="(?P<games>[0-9]+) games"))
    assert folder.read_new_progress(printed) == Progress({"games": 7})
    assert not (folder.path / "stderr.log").exists()


def test_progress_of_any_length_is_read_from_its_end(folder: JobDir) -> None:
    write(folder, '{"counts": {"games": 1}}\n' * (PROGRESS_WINDOW_BYTES // 10) + '{"counts": {"games": 7}}\n')
    assert folder.read_new_progress() == Progress({"games": 7})


def test_recreated_progress_file_is_read_from_the_start(folder: JobDir) -> None:
    write(folder, '{"counts": {"games": 100}}\n')
    folder.read_new_progress()
    (folder.path / "progress.jsonl").write_text('{"counts": {"games": 1}}\n')
    assert folder.read_new_progress() == Progress({"games": 1})


def test_an_output_is_a_plain_file_below_out(folder: JobDir, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("x")
    (folder.out / "good").write_text("y")
    (folder.out / "link").symlink_to(secret)
    (folder.out / "dir").symlink_to(tmp_path)
    assert folder.find_output_path("good") == folder.out / "good"
    assert folder.find_output_path("link") is None
    assert folder.find_output_path("dir/secret") is None
    assert folder.find_output_path("absent") is None
    assert folder.find_output_path("") is None


def test_nobody_else_may_look_into_the_folders_of_jobs(tmp_path: Path) -> None:
    (tmp_path / "jobs").mkdir(mode=0o755)  # an earlier release made it
    process_control.ensure_private_dir(tmp_path / "jobs")
    process_control.ensure_private_dir(tmp_path / "jobs" / "j-1")
    process_control.ensure_private_file(tmp_path / "ledger")
    modes = [(tmp_path / name).stat().st_mode & 0o777 for name in ("jobs", "jobs/j-1", "ledger")]
    assert modes == [0o700, 0o700, 0o600]


def test_ids_become_single_path_components() -> None:
    assert id_to_file_name("a/b:c@d+e.f-1") == "a%2Fb:c@d+e.f-1"


def test_stale_checkpoint_is_deleted_unless_its_item_is_running(tmp_path: Path) -> None:
    for name in ("old", "running", "written"):
        (tmp_path / "checkpoints" / name).mkdir(parents=True)
    (tmp_path / "checkpoints" / "written" / "state").write_text("x")
    for path in (tmp_path / "checkpoints").iterdir():
        os.utime(path, (1000, 1000))
    assert delete_stale_checkpoints(tmp_path, ["running"], 3600) == [tmp_path / "checkpoints" / "old"]


def test_what_a_program_made_read_only_is_deleted_and_what_its_links_lead_to_is_left_alone() -> None:
    with tempfile.TemporaryDirectory() as made:
        base = Path(made)
        base.chmod(0o777)
        before = os.geteuid()
        if before == 0:
            os.seteuid(65534)  # Root bypasses file permissions.
        try:
            (base / "elsewhere").mkdir(mode=0o500)
            deep = base / "home" / "cache" / "deep"
            deep.mkdir(parents=True)
            (deep / "file").write_text("x")
            (deep / "link").symlink_to(base / "elsewhere", target_is_directory=True)
            for path in (deep, deep.parent, base / "home"):
                path.chmod(0o500)
            remove_tree(base / "home")
            assert not (base / "home").exists()
            assert (base / "elsewhere").stat().st_mode & 0o777 == 0o500
            remove_tree(base / "home")
        finally:
            os.seteuid(before)


def test_a_link_that_is_there_already_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("a")
    (tmp_path / "b").write_text("b")
    link_or_copy(tmp_path / "a", tmp_path / "b")
    assert (tmp_path / "b").read_text() == "b"
    link_or_copy(tmp_path / "a", tmp_path / "c")
    assert (tmp_path / "c").samefile(tmp_path / "a")
