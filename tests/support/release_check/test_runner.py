"""The runner of the release check, in a repository with a Makefile of stand-in commands."""

from __future__ import annotations

import fcntl
import json
import os
import select
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.release_check import runner
from tests.support.release_check.__main__ import main
from tests.support.release_check.catalog import CHECK_VARIABLES, Check, Plan, define_check
from tests.support.release_check.checkout import read_clean_commit
from tests.support.release_check.dependencies import Dependencies
from tests.support.selection import NO_SKIPS_VARIABLE

pytestmark = pytest.mark.skipif(not all(map(shutil.which, ("git", "make"))), reason="git or make is not installed")

COMMIT = "git -c user.name=test -c user.email=test@example.org commit --quiet --allow-empty --message change"
MAKEFILE = f"""
first good unsupported:
\t@echo $@ >> .runs; test -n "$${NO_SKIPS_VARIABLE}"
bad:
\t@echo cause >&2; test -e .repaired
writer:
\t@test -e .runs && echo hello > .pipe
reader:
\t@test -e .runs && cat .pipe
interrupting:
\t@test -e .repaired || {{ trap '' INT; exec > .pipe; kill -$(SIGNAL) $(RUNNER); sleep 600; }}
hanging:
\t@sleep 600
editing:
\t@echo >> Makefile
committing:
\t@{COMMIT}
"""
FIRST, GOOD, BAD = map(define_check, ("first", "good", "bad"))


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in (*CHECK_VARIABLES, NO_SKIPS_VARIABLE):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(runner, "GRACE_S", 0.0)
    monkeypatch.setattr(runner, "LIMIT_S", 120.0)
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / ".gitignore").write_text(".*\n")
    os.mkfifo(tmp_path / ".pipe")
    subprocess.run(f"git init --quiet && git add Makefile && {COMMIT}", shell=True, cwd=tmp_path, check=True)
    return tmp_path


def run_lanes(project: Path, *lanes: list[Check]) -> int:
    return main([], lambda digest: Plan([FIRST], lanes), project)


def read_record(project: Path) -> dict:
    (path,) = project.glob(".release-check/*/results.json")
    return json.loads(path.read_text())


def read_statuses(project: Path, check: str) -> list[str]:
    return [result["status"] for result in read_record(project)["results"] if result["check"] == check]


def list_runs(project: Path) -> list[str]:
    return (project / ".runs").read_text().split() if (project / ".runs").exists() else []


def test_the_lanes_run_at_the_same_time_after_the_first_check(project: Path) -> None:
    assert run_lanes(project, [define_check("writer")], [define_check("reader")]) == 0
    record = read_record(project)
    assert {result["commit"] for result in record["results"]} == {read_clean_commit(project)}
    assert {result["command"] for result in record["results"]} == {"make first", "make writer", "make reader"}
    assert all(result["duration_s"] <= record["duration_s"] for result in record["results"])


def test_a_finished_lane_takes_over_the_checks_of_another(project: Path) -> None:
    # The reader ends only if the writer runs at the same time.
    assert run_lanes(project, [define_check("reader"), define_check("writer")], [GOOD]) == 0
    assert [read_statuses(project, check) for check in ("reader", "writer", "good")] == [["passed"]] * 3


def test_a_failure_does_not_end_the_run_and_stays_on_record(
    project: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("MAKEFLAGS", "i")  # --ignore-errors must not hide the failure.
    assert run_lanes(project, [BAD, GOOD]) == 1
    assert list_runs(project) == ["first", "good"]
    capsys.readouterr()
    (project / ".repaired").touch()
    assert run_lanes(project, [BAD, GOOD]) == 0
    assert read_statuses(project, "bad") == ["failed", "passed"]
    (log,) = project.glob(".release-check/*/bad.1.log")
    assert "cause" in log.read_text()
    assert log.name in capsys.readouterr().out


def test_a_skipped_check_fails_the_run(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_lanes(project, [define_check("unsupported", lambda: "", lambda: "needs magic"), GOOD]) == 1
    assert read_statuses(project, "unsupported") == ["skipped"]
    assert list_runs(project) == ["first", "good"]
    assert "needs magic" in capsys.readouterr().out


@pytest.mark.parametrize("signal_name", ["INT", "TERM"])
def test_an_interruption_ends_all_processes_and_the_next_run_resumes(project: Path, signal_name: str) -> None:
    lane = [define_check("interrupting", SIGNAL=signal_name, RUNNER=os.getpid()), GOOD]
    with os.fdopen(os.open(project / ".pipe", os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as pipe:
        assert run_lanes(project, lane) == 1
        assert select.select([pipe], [], [], 60)[0]
        assert pipe.read(1) == b""  # The last process that had the pipe open has ended.
    assert list_runs(project) == ["first"]
    (project / ".repaired").touch()
    assert run_lanes(project, lane) == 0
    assert list_runs(project) == ["first", "good"]
    assert read_statuses(project, "interrupting") == ["interrupted", "passed"]


def test_a_hung_check_fails(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "LIMIT_S", 0.0)
    assert main([], lambda digest: Plan([define_check("hanging")], []), project) == 1
    assert read_statuses(project, "hanging") == ["failed"]


def commit_files(project: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    subprocess.run(f"git add . && {COMMIT}", shell=True, cwd=project, check=True)


#: The check `good` has one marked test. `first` reads a directory of the manual.
FILES = {
    **{f"tests/{package}__init__.py": "" for package in ("", "a/", "b/", "c/", "c/d/", "e/", "support/", "unrelated/")},
    "tests/a/test_marked.py": f'mark.{"long"}("good")\nfrom tests.b import (\n    test_builder,\n)\nPAGE = "read.md"',
    "tests/b/test_builder.py": 'ARGUMENTS = ["-m", "tests.c.d", "tests/e/test_guard.py::TestOne"]',
    "tests/c/d/__main__.py": 'patch("tests.e.rules.LIMIT")  # See `docs/other.md`.',
    "tests/c/__init__.py": "import tests.support.used",
    "tests/support/used.py": "",
}


@pytest.mark.parametrize(
    ("changed_file", "repeated_checks"),
    [
        *((name, ["first", "good"]) for name in ("product/code.py", "product/README.md", "constraints.txt")),
        *((name, ["first", "good"]) for name in ("tests/unrelated/data.json", "tests/unrelated/files/program.py")),
        *((name, ["good"]) for name in ("tests/b/test_builder.py", "tests/c/d/__main__.py", "tests/e/rules.py")),
        *((name, ["good"]) for name in ("tests/a/program.py", "tests/c/conftest.py", "docs/read.md")),
        *((name, ["good"]) for name in ("tests/e/test_guard.py", "tests/support/used.py")),
        ("docs/tutorials/new.md", ["first"]),
        *((name, []) for name in ("docs/other.md", "CHANGELOG.md", "tests/a/README.md")),
        *((name, []) for name in ("tests/a/test_other.py", "tests/unrelated/helper.py", "tests/support/unused.py")),
    ],
)
def test_a_commit_repeats_only_the_checks_that_depend_on_its_changes(
    project: Path, changed_file: str, repeated_checks: list[str]
) -> None:
    plan = Plan([define_check("first", paths=("docs/tutorials/",)), GOOD], [])
    for files in (FILES, {changed_file: "changed"}):
        commit_files(project, files)
        assert main([], lambda digest: plan, project) == 0
    assert list_runs(project) == ["first", "good", *repeated_checks]


def test_a_check_with_other_options_runs_again(project: Path) -> None:
    for seed_count in (1, 2, 2):
        assert run_lanes(project, [define_check("good", SEEDS=seed_count)]) == 0
    assert list_runs(project) == ["first", "good", "good"]


@pytest.mark.parametrize("target", ["editing", "committing"])
def test_no_result_counts_after_the_files_have_changed(project: Path, target: str) -> None:
    assert run_lanes(project, [define_check(target), GOOD]) == 1
    assert read_statuses(project, target) == ["interrupted"]
    assert list_runs(project) == ["first"]


@pytest.mark.parametrize("obstacle", ["ARGS", "SEEDS", "PYTEST_ADDOPTS", "new file", "damaged record", "another run"])
def test_a_run_whose_result_would_be_unreliable_is_refused(
    project: Path, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    directory = project / ".release-check" / Dependencies(project).hash_common_files()
    directory.mkdir(parents=True)
    with (directory.parent / "lock").open("w") as lock:
        match obstacle:
            case "new file":
                (project / "conftest.py").touch()
            case "damaged record":
                (directory / "results.json").write_text("[]")
            case "another run":
                fcntl.flock(lock, fcntl.LOCK_EX)
            case variable:
                monkeypatch.setenv(variable, "1")
        with pytest.raises(SystemExit, match="2"):
            run_lanes(project)
    assert not list_runs(project)


def test_the_list_runs_nothing_and_allows_changed_files(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (project / "conftest.py").touch()
    assert main(["--list"], lambda digest: Plan([FIRST], [[GOOD]]), project) == 0
    assert {"first", "good"} <= set(capsys.readouterr().out.split())
    assert not list_runs(project)
