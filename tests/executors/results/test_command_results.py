"""Selects a command's files, and packs them as `directory_archive.pack` would."""

from __future__ import annotations

import io
import os
from pathlib import Path

import pytest

from executors.results import command_results
from executors.results.command_results import OMISSIONS_FILE, CommandResults
from executors.storage import directory_archive


def write_files(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.fixture
def job(tmp_path: Path) -> Path:
    write_files(tmp_path / "job", {"tree/main.py": "code", "tree/data/table": "old", "tree/same": "abc"})
    for path in (tmp_path / "job").rglob("*"):
        os.utime(path, (1, 1))
    command_results.record_tree_versions(tmp_path / "job")
    return tmp_path / "job"


def unpack_results(job: Path) -> tuple[CommandResults, dict[str, str]]:
    results, archive, target = command_results.select_results_of_last_command(job, "s-1"), io.BytesIO(), job / "got"
    directory_archive.pack_entries(results.list_archive_entries(), archive)
    (job / "archive").write_bytes(archive.getvalue())
    directory_archive.unpack(job / "archive", target)
    directory_archive.pack(target, repacked := io.BytesIO())
    assert repacked.getvalue() == archive.getvalue()
    files = (path for path in target.rglob("*") if path.is_file())
    return results, {str(path.relative_to(target / "s-1")): path.read_text() for path in files}


def list_omitted_paths(results: CommandResults) -> list[str]:
    return [omission.partition(" (")[0] for omission in results.omissions]


def test_new_and_changed_files_of_the_project_join_the_output_directory(job: Path):
    write_files(job, {"tree/logs/model": "m", "tree/data/table": "newer", "tree/same": "xyz", "out/logs/a": "a"})
    (job / "tree/main.py").unlink()
    assert unpack_results(job)[1] == {"logs/model": "m", "data/table": "newer", "same": "xyz", "logs/a": "a"}


def test_the_output_of_a_line_in_a_shared_job_displaces_no_file_of_the_project(tmp_path: Path):
    write_files(tmp_path, {"lines/s-1/stdout.log": "stream", "trees/s-1/stdout.log": "file"})
    entries = command_results.select_results_of_ended_line(tmp_path, "s-1", has_tree_files=True).entries
    contents = {path: Path(entry.source).read_text() for path, entry in entries.items()}
    assert contents == {"stdout.log": "file", "_stdout.log": "stream"}


def test_no_file_replaces_another(job: Path):
    write_files(job, {"out/a": "1", "tree/a": "2", "out/b": "3", "tree/b/c": "4", "out/d/e": "5", "tree/d": "6"})
    write_files(job, {"tree/stdout.log": "7", "stdout.log": "8"})
    assert sorted(unpack_results(job)[1].values()) == list("12345678")


@pytest.mark.parametrize("root", ["out", "tree"])
def test_caches_environments_and_credentials_are_no_results(job: Path, root: str):
    silent = ("__pycache__/a.pyc", "a/.cache/b", "target/CACHEDIR.TAG", "target/b", "env/pyvenv.cfg", "env/bin/python")
    digest = "9f86d081884c7d659a2feaa0c55ad015"
    write_files(job / root, dict.fromkeys((*silent, ".ssh/config"), "x") | {"run": f"api_key={digest}", "id": digest})
    (job / root / "link").symlink_to(job / "tree-versions.json")
    write_files(job, {"stdout.log": f"api_key={digest}", "spec.json": "{}"})
    results, files = unpack_results(job)
    assert files.keys() == {"id", "stdout.log", OMISSIONS_FILE}
    assert (list_omitted_paths(results), results.file_count) == ([".ssh/config", "link", "run"], 1)


@pytest.mark.parametrize("root", ["out", "tree"])
def test_a_repository_is_named_because_it_is_no_cache(job: Path, root: str):
    write_files(job / root, {"repo/.git/HEAD": "x", "repo/.git/objects/ab/cd": "x", "repo/a": "1"})
    results, files = unpack_results(job)
    assert (files.keys(), list_omitted_paths(results)) == ({"repo/a", OMISSIONS_FILE}, ["repo/.git"])


@pytest.mark.parametrize("name", ["loss_per_token.json", "lr0.1_ms_per_token.txt", "answer_key.txt", "a/sort_key"])
def test_a_name_that_ends_in_token_or_key_needs_a_random_word_to_be_a_credential(job: Path, name: str):
    kept = {f"kept/{name}": '{"validation_loss_top5": [0.12345678901234567, 1.2345678901234567e-05]}'}
    omitted = {f"omitted/{name}": "9f86d081884c7d659a2feaa0c55ad015", "password.txt": "chosen", "a.token": "chosen"}
    write_files(job / "out", kept | omitted)
    results, files = unpack_results(job)
    assert (files.keys(), set(list_omitted_paths(results))) == ({*kept, OMISSIONS_FILE}, omitted.keys())


def test_the_limit_omits_only_the_largest_files_of_the_project(job: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(command_results, "MAX_TREE_BYTES", 5)
    write_files(job, {"tree/a": "1234", "tree/b": "12", "tree/c": "123", "out/d": "1234567"})
    results, files = unpack_results(job)
    assert (files.keys(), list_omitted_paths(results)) == ({"b", "c", "d", OMISSIONS_FILE}, ["a"])


def test_a_gap_in_the_output_is_named(job: Path):
    write_files(job, {"stdout.0.log": "a\n", "stdout.10.log": "b\n"})
    results, files = unpack_results(job)
    assert {"a", "b"} < set(files["stdout.log"].splitlines())
    assert "stdout.log" in results.summarize_omissions()


def test_every_omitted_file_is_named_and_the_summary_fits_into_the_state(job: Path):
    write_files(job, {f"out/{number}{'x' * 200}\udcff\n.token": "" for number in range(30)})
    results, files = unpack_results(job)
    assert len(files[OMISSIONS_FILE].splitlines()) == 30
    assert len(results.summarize_omissions().encode()) <= 256


def test_unusual_entries_survive(job: Path):
    files = {"é": "1", "d/" + "n" * 94: "2", "n" * 96 + "/" + "n" * 200: "3", "empty": "", "big": "x" * 600_000}
    write_files(job / "out", files)
    (job / "out/empty").chmod(0o755)
    (job / "out/d/link").symlink_to(job / "out/é")
    assert unpack_results(job)[1] == files | {"d/link": "1"}
    assert os.access(job / "got/s-1/empty", os.X_OK)


def test_results_that_were_moved_before_a_restart_are_found(job: Path):
    write_files(job, {"lines/s-1/a": "1", "lines/s-1/stdout.log": "2", "trees/s-1/b": "3"})
    assert unpack_results(job)[1] == {"a": "1", "stdout.log": "2", "b": "3"}
