"""The guards of the code that deletes job caches, and the variables that point compilers to a cache."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path
from typing import Any

import pytest

from executors.process import job_cache

JAX, THRESHOLD = "JAX_COMPILATION_CACHE_DIR", "JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS"
INDUCTOR, TRITON, JOB_CACHE = "TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR", "RINGRIFT_JOB_CACHE"


def fill_cache(cache: Path, size_bytes: int = 10, used_s: float = 100.0) -> Path:
    job_cache.create_cache(cache)
    (job_cache.get_files_dir(cache) / "kernel").write_bytes(bytes(size_bytes))
    os.utime(cache, (used_s, used_s))
    return cache


def list_names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


@pytest.mark.parametrize(
    ("user_variables", "expected_names"),
    [
        ((), {JAX, THRESHOLD, INDUCTOR, TRITON}),
        ((JAX,), {INDUCTOR, TRITON}),
        ((THRESHOLD,), {JAX, INDUCTOR, TRITON}),
        ((INDUCTOR,), {JAX, THRESHOLD}),
        ((TRITON,), {JAX, THRESHOLD, INDUCTOR}),
        (("TRITON_HOME",), {JAX, THRESHOLD, INDUCTOR}),
    ],
)
def test_no_variable_overrides_a_choice_of_the_user(user_variables: tuple[str, ...], expected_names: set[str]) -> None:
    assert job_cache.build_compiler_variables(Path("/cache"), user_variables).keys() == expected_names | {JOB_CACHE}
    assert JOB_CACHE not in job_cache.build_compiler_variables(Path("/cache"), (*user_variables, JOB_CACHE))


def test_a_cache_is_kept_until_its_last_user_has_ended(tmp_path: Path) -> None:
    cache = fill_cache(tmp_path / "a")
    for lock in [job_cache.lock_cache_for_use(cache) for _ in range(2)]:
        assert not job_cache.delete_cache_if_unused(cache)
        assert list_names(job_cache.get_files_dir(cache)) == ["kernel"]
        os.close(lock)
    assert job_cache.delete_cache_if_unused(cache)
    assert not list_names(tmp_path)


def test_links_are_neither_measured_nor_followed(tmp_path: Path) -> None:
    outside, caches_dir = fill_cache(tmp_path / "outside", 10_000), tmp_path / "caches"
    files_dir = job_cache.get_files_dir(fill_cache(caches_dir / "a"))
    (files_dir / "directory").symlink_to(outside)
    (files_dir / "file").symlink_to(outside / "files/kernel")
    (caches_dir / "b").mkdir()
    job_cache.get_files_dir(caches_dir / "b").symlink_to(outside)
    (caches_dir / "link").symlink_to(outside)
    assert sum(job_cache.measure_cache_sizes(caches_dir).values()) < 10_000
    assert not job_cache.delete_cache_if_unused(caches_dir / "link")
    job_cache.delete_caches_while(caches_dir, lambda: True)
    assert list_names(caches_dir) == ["link"]
    assert list_names(outside / "files") == ["kernel"]


def test_read_only_contents_are_deleted(tmp_path: Path) -> None:
    files_dir = job_cache.get_files_dir(fill_cache(tmp_path / "a"))
    (files_dir / "kernel").chmod(0o400)
    files_dir.chmod(0o500)
    assert job_cache.delete_cache_if_unused(tmp_path / "a")
    assert not list_names(tmp_path)


def test_a_job_that_starts_during_a_deletion_keeps_its_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cache, remove_tree = fill_cache(tmp_path / "a"), job_cache.remove_tree

    def start_job_and_remove_tree(folder: Path) -> None:
        fill_cache(cache, 7)
        remove_tree(folder)

    monkeypatch.setattr(job_cache, "remove_tree", start_job_and_remove_tree)
    assert job_cache.delete_cache_if_unused(cache)
    assert job_cache.measure_cache_sizes(tmp_path) == {cache: 7}


def replace_cache_before_next_lock(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let another deletion and another job run between the opening and the locking of a cache."""

    def replace_cache_and_lock(descriptor: int, operation: int) -> None:
        monkeypatch.undo()
        assert job_cache.delete_cache_if_unused(cache)
        fill_cache(cache)
        fcntl.flock(descriptor, operation)

    monkeypatch.setattr(fcntl, "flock", replace_cache_and_lock)


def test_a_starting_job_locks_the_replacement_of_its_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cache = fill_cache(tmp_path / "a")
    replace_cache_before_next_lock(cache, monkeypatch)
    with job_cache.hold_cache_of_order({"cache": str(cache)}):
        assert not job_cache.delete_cache_if_unused(cache)


def test_a_late_deletion_spares_the_replacement_of_its_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cache = fill_cache(tmp_path / "a")
    replace_cache_before_next_lock(cache, monkeypatch)
    assert not job_cache.delete_cache_if_unused(cache)
    assert cache.exists()


def test_a_cache_is_deleted_on_a_disk_that_is_too_full_to_rename(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_rename(*_: Any) -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(Path, "rename", fail_to_rename)
    assert job_cache.delete_cache_if_unused(fill_cache(tmp_path / "a"))
    assert not list_names(tmp_path)


def test_only_old_caches_and_interrupted_deletions_expire(tmp_path: Path) -> None:
    for name, used_s in {"old": 100, "recent": 300, "busy": 100, "x.gone": 300}.items():
        fill_cache(tmp_path / name, used_s=used_s)
    with job_cache.hold_cache_of_order({"cache": str(tmp_path / "busy")}):
        os.utime(tmp_path / "busy", (100, 100))  # The job started long ago.
        job_cache.delete_expired_caches(tmp_path, 200)
    job_cache.delete_expired_caches(tmp_path, 200)
    assert list_names(tmp_path) == ["busy", "recent"]


def test_the_least_recently_used_caches_are_deleted_first(tmp_path: Path) -> None:
    for used_s, name in enumerate("edcba"):
        fill_cache(tmp_path / name, used_s=used_s)
    job_cache.create_cache(tmp_path / "d")  # A job uses the cache.
    with job_cache.hold_cache_of_order({"cache": str(tmp_path / "e")}):
        os.utime(tmp_path / "e", (0, 0))
        sizes = job_cache.shrink_caches_to_limit(tmp_path, job_cache.measure_cache_sizes(tmp_path), 40)
        assert sizes == {tmp_path / name: 10 for name in "abde"}
        job_cache.delete_caches_while(tmp_path, lambda: len(list_names(tmp_path)) > 3)
    assert list_names(tmp_path) == ["a", "d", "e"]
