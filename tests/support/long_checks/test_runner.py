"""The runner of the long checks, with a Makefile of stand-in commands."""

from __future__ import annotations

import os
import select
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.long_checks import runner
from tests.support.long_checks.__main__ import main
from tests.support.long_checks.catalog import Check

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="make is not installed")

MAKEFILE = """
good unsupported:
\t@echo $@ ran
bad:
\t@echo cause >&2; exit 3
docs:
\t@rm -rf .cache
checkout:
\t@echo $(CHECKOUT)
hanging:
\t@trap '' INT; exec > alive; echo started; sleep 600
"""
CHECKS = (
    Check("bad"),
    Check("unsupported", (lambda: "", lambda: "needs magic")),
    Check("checkout", variables={"CHECKOUT": "STAND_IN_CHECKOUT"}),
    Check("good"),
)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.delenv("ARGS", raising=False)
    (tmp_path / "Makefile").write_text(MAKEFILE)
    return tmp_path


def read_logs(project: Path) -> dict[str, str]:
    return {log.stem: log.read_text() for log in project.glob(".long-checks/*.log")}


def read_statuses(project: Path) -> dict[str, str]:
    *lines, _totals = (project / ".long-checks/summary.txt").read_text().splitlines()
    return {line.split()[1]: line.split()[0] for line in lines}


def test_a_failure_fails_the_run_but_does_not_end_it(
    project: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("MAKEFLAGS", "i")  # --ignore-errors must not hide the failure.
    assert main([], CHECKS, project) == 1
    assert read_statuses(project) == {
        "bad": "failed",
        "unsupported": "skipped",
        "checkout": "skipped",
        "good": "passed",
    }
    logs = read_logs(project)
    assert logs.keys() == {"bad", "good"}
    assert "cause" in logs["bad"]
    output = capsys.readouterr().out
    assert "needs magic" in output
    assert "STAND_IN_CHECKOUT" in output


def test_the_logs_survive_a_check_that_empties_the_cache(project: Path) -> None:
    assert main([], (Check("good"), Check("docs")), project) == 0
    assert read_logs(project).keys() == {"good", "docs"}


def test_checks_can_be_selected_and_excluded(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STAND_IN_CHECKOUT", "/some/where")
    assert main(["checkout", "bad", "--skip", "bad"], CHECKS, project) == 0
    assert read_statuses(project) == {"checkout": "passed", "bad": "skipped"}
    assert read_logs(project) == {"checkout": "/some/where\n"}


@pytest.mark.parametrize(("arguments", "args_variable"), [(["typo"], ""), (["--skip", "typo"], ""), ([], "--hours 1")])
def test_bad_input_runs_nothing(
    project: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str], args_variable: str
) -> None:
    monkeypatch.setenv("ARGS", args_variable)
    with pytest.raises(SystemExit, match="2"):
        main(arguments, CHECKS, project)
    assert not read_logs(project)


def test_the_list_runs_nothing(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list"], CHECKS, project) == 0
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == [check.target for check in CHECKS]
    assert not read_logs(project)


@pytest.mark.parametrize(
    ("event", "next_status"), [(subprocess.TimeoutExpired("make", 1), "passed"), (KeyboardInterrupt(), "skipped")]
)
def test_a_time_limit_or_an_interruption_ends_all_processes_of_a_check(
    project: Path, monkeypatch: pytest.MonkeyPatch, event: BaseException, next_status: str
) -> None:
    os.mkfifo(project / "alive")
    with os.fdopen(os.open(project / "alive", os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as alive:

        def read_when_ready() -> bytes:
            assert select.select([alive], [], [], 60)[0]
            return alive.read(100)

        def wait_until_started(process: subprocess.Popen[bytes], timeout: float) -> int:
            monkeypatch.setattr(subprocess.Popen, "wait", real_wait)
            assert read_when_ready() == b"started\n"
            raise event

        real_wait = subprocess.Popen.wait
        monkeypatch.setattr(subprocess.Popen, "wait", wait_until_started)
        monkeypatch.setattr(runner, "GRACE_S", 0.0)
        assert main([], (Check("hanging"), Check("good")), project) == 1
        assert read_when_ready() == b""  # The last process that had the pipe open has ended.
    assert read_statuses(project) == {"hanging": "failed", "good": next_status}
