"""Only the logs and records of a finished job stay, and no other file displaces them."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from executors.jobs.job_dir import JobDir
from executors.jobs.logs import RECENT_CHANGE_S, JobLogReader

KEPT_NAMES = {
    *("stdout.log", "stdout.log.1", "stdout.4096.log", "stdout.excerpt", "stderr.hole", "stderr.0.log", "shim.log"),
    *("result-command.log", "exit.json", "spec.json", "result.json", "kill-evidence.json"),
}
LIMIT_BYTES, DAY_S = 1024 * 1024, 86_400


def create_job(data_dir: Path, job: str, sizes: dict[str, int], age_s: float = 2 * RECENT_CHANGE_S) -> JobDir:
    folder = JobDir(data_dir, job, 1)
    for name, size_bytes in {"stdout.log": 10, **sizes}.items():
        (folder.path / name).parent.mkdir(parents=True, exist_ok=True)
        (folder.path / name).write_bytes(os.urandom(size_bytes))
    os.utime(folder.path, (time.time() - age_s,) * 2)
    return folder


def list_names(folder: JobDir) -> set[str]:
    return {path.name for path in folder.path.iterdir()}


def test_only_logs_and_records_stay(tmp_path: Path) -> None:
    scratch = ("core", ".hidden", "train.log", "stdout.log.bak", "out/stdout.log", "wandb/run/a", "stderr.log/a")
    folder = create_job(tmp_path, "a", dict.fromkeys((*KEPT_NAMES, *scratch), 1))
    (folder.path / "wandb/run").chmod(0o500)
    os.mkfifo(folder.path / "pipe")
    folder.delete_all_but_logs()
    assert list_names(folder) == KEPT_NAMES


@pytest.mark.parametrize("link", ["checkpoint", "out", "out/data", ""])
def test_the_target_of_a_link_stays(tmp_path: Path, link: str) -> None:
    target = tmp_path / "checkpoints/work"
    target.mkdir(parents=True)
    (target / "save").touch()
    folder = JobDir(tmp_path, "a", 1, work="work")
    (folder.path / link).parent.mkdir(parents=True)
    (folder.path / link).symlink_to(target)
    folder.delete_all_but_logs()
    assert (target / "save").exists()


def test_a_job_without_a_directory_is_no_error(tmp_path: Path) -> None:
    JobDir(tmp_path, "a", 1).delete_all_but_logs()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["scratch.bin", "runs/stdout.log"])
@pytest.mark.parametrize("condition", ["over the limit", "within the limit", "active", "just changed"])
def test_remaining_scratch_files_go_instead_of_logs(tmp_path: Path, name: str, condition: str) -> None:
    older = create_job(tmp_path, "older", {}, age_s=DAY_S / 2)
    size_bytes = LIMIT_BYTES // 2 if condition == "within the limit" else 2 * LIMIT_BYTES
    large = create_job(tmp_path, "large", {name: size_bytes}, 0 if condition == "just changed" else DAY_S / 4)
    active = [large.path] if condition == "active" else []
    assert JobLogReader(tmp_path).delete_old_job_directories(active, DAY_S, LIMIT_BYTES) == []
    assert (older.path / "stdout.log").exists()
    assert (large.path / "stdout.log").exists()
    assert (large.path / name).exists() == (condition != "over the limit")


@pytest.mark.parametrize("name", ["stdout.log", "progress.jsonl"])
def test_one_huge_log_goes_before_many_older_ones(tmp_path: Path, name: str) -> None:
    for number in range(5):
        create_job(tmp_path, f"small-{number}", {}, age_s=DAY_S / 2)
    huge = create_job(tmp_path, "huge", {name: LIMIT_BYTES - 20_000})
    reader = JobLogReader(tmp_path)
    assert reader.delete_old_job_directories([], DAY_S, 2 * LIMIT_BYTES) == []
    assert reader.delete_old_job_directories([], DAY_S, LIMIT_BYTES) == [huge.path]


def test_ordinary_logs_go_oldest_first_and_expired_ones_make_room(tmp_path: Path) -> None:
    folders = [create_job(tmp_path, f"job-{n}", {"stdout.log": 40_000 + n}, DAY_S - 1 - 60 * n) for n in range(30)]
    reader = JobLogReader(tmp_path)
    deleted = reader.delete_old_job_directories([], 2 * DAY_S, LIMIT_BYTES)
    assert 0 < len(deleted) < 10
    assert deleted == [folder.path for folder in folders[: len(deleted)]]
    large = create_job(tmp_path, "large", {"stdout.log": LIMIT_BYTES // 2})
    assert large.path not in reader.delete_old_job_directories([], DAY_S / 2, LIMIT_BYTES)
