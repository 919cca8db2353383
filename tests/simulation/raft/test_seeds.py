"""A fixed set of seeds. Most of them run in `make simulate-raft`, where `SEEDS=N` adds any number of others."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.raft.failed_seeds import FAILED_SEEDS
from tests.simulation.raft.switches import BY_MESSAGES, SWITCHES

pytestmark = pytest.mark.system

LONG = pytest.mark.long("simulate-raft")
ROOT = Path(__file__).resolve().parents[3]


def simulate(*arguments: str, shrink: bool = False) -> subprocess.CompletedProcess[str]:
    """Run the simulation with a limit on CPU time: a limit on wall time would fail on a busy machine."""
    command = [
        sys.executable,
        "-m",
        "tests.simulation.raft",
        "--jobs",
        "1",
        *arguments,
        *([] if shrink else ["--whole"]),
    ]
    return subprocess.run(
        ["/bin/sh", "-c", 'ulimit -t 300; exec "$@"', "sh", *command],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=LONG), pytest.param(3, marks=LONG)])
def test_no_fault_breaks_the_cluster(seed):
    ran = simulate("--seed", str(seed))
    assert ran.returncode == 0, ran.stdout + ran.stderr


@LONG
def test_no_fault_breaks_a_gang():
    ran = simulate("--seeds", "6", "--gangs")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert re.search(r"[1-9][\d,]* gangs completed", ran.stdout)


@pytest.mark.parametrize("seeds", [1, pytest.param(8, marks=LONG)])
def test_no_fault_breaks_the_upgrade_of_an_old_cluster(seeds):
    ran = simulate("--seeds", str(seeds), "--old-log")
    assert ran.returncode == 0, ran.stdout + ran.stderr


@LONG
def test_regression_seeds_pass():
    ran = simulate("--once-broken")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert ran.stdout.startswith(f"{len(FAILED_SEEDS)} seeds, 0 broken")


@LONG
def test_same_seed_gives_the_same_run():
    first, second = (simulate("--seed", "1", "--seconds", "9", "--trace") for _ in range(2))
    assert first.stdout.splitlines()[:-1] == second.stdout.splitlines()[:-1] != []
    # The last line includes the CPU time, which varies. All of its counts must be equal.
    (one, other) = (run.stdout.splitlines()[-1].split("; ") for run in (first, second))
    assert one[2:] == other[2:] != []


def test_each_correction_is_shown_by_runs_or_by_messages():
    shown = {name.partition("-")[0] for name in (*SWITCHES, *BY_MESSAGES)}
    assert shown == {f"G{number}" for number in range(1, 17)}


@pytest.mark.smoke
def test_commit_before_majority_fsync_is_detected_and_reported_briefly():
    assert "G7" in SWITCHES
    ran = simulate("--seed", "1", "--disable", "G7", shrink=True)
    assert ran.returncode == 1, ran.stdout + ran.stderr
    assert "but only the disks of" in ran.stdout
    assert "again: python -m tests.simulation.raft --seed 1 --disable G7 --only" in ran.stdout
