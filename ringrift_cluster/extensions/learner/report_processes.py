"""Runs a check of a game in its own process, so that a crash or an endless loop cannot affect the command."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from executors.game_rules import python_game_check
from executors.game_rules.python_game_check import GameReport
from executors.game_rules.trial_reports import TrialReport

#: The check stops itself at its own limit, unless the game is stuck outside Python.
PROCESS_TIMEOUT_S = 2 * python_game_check.TIME_LIMIT_S
MAX_CRASH_LINES = 8


def run_report_process[Report: (GameReport, TrialReport)](
    arguments: Sequence[str], report_type: type[Report], tree: Path, variables: Mapping[str, str]
) -> Report:
    """Run a module with `arguments` and the path of a report file, and return the report.

    `tree` is the directory for the game's code. The files of the process are created beside it.
    """
    report_file, log_file = tree.with_name("report.json"), tree.with_name("check.log")
    report_file.unlink(missing_ok=True)
    # As in a job, the working directory is not the game's directory.
    work_dir = tree.with_name("work")
    work_dir.mkdir(exist_ok=True)
    command = [sys.executable, "-m", *arguments, str(report_file)]
    env = {**os.environ, **variables, "OMP_NUM_THREADS": "1"}
    try:
        with log_file.open("wb") as log:
            process = subprocess.run(
                command, cwd=work_dir, env=env, timeout=PROCESS_TIMEOUT_S, check=False,
                stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=log,
            )  # fmt: skip
    except subprocess.TimeoutExpired:
        return report_type(error=f"the check did not finish within {PROCESS_TIMEOUT_S} s; look for an endless loop")
    if report_file.exists():
        return msgspec.json.decode(report_file.read_bytes(), type=report_type)
    ending = signal.strsignal(-process.returncode) if process.returncode < 0 else f"exit code {process.returncode}"
    output = log_file.read_text(errors="replace").replace(f"{tree}/", "").strip()
    last_lines: list[str]
    if "Fatal Python error" in output:
        last_lines = output.rpartition("Fatal Python error: ")[2].splitlines()[:MAX_CRASH_LINES]
    else:
        last_lines = output.splitlines()[-MAX_CRASH_LINES:]
    return report_type(error="\n".join([f"the game ended the process that checked it ({ending})", *last_lines]))
