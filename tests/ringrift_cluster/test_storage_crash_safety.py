"""SIGKILL during any storage operation never causes a partial file to be served or registered."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from executors.storage.store import BlobStore
from statemachine.state import State
from tests.support.storage_crashes import (
    DATA,
    DIGEST,
    STEPS,
    PersistentStateMachine,
    hash_stored_files,
    run_storage_step,
)

ROOT = Path(__file__).resolve().parents[2]
#: The minimum number of kill points in a step.
FEWEST = 2
#: `make test` kills a step at every Nth point, by default every second; `make test-chaos` kills it at every point
STRIDES = {"fetch": 4, "copy": 5, "send": 5, "scrub": 5}


def state_of(root: Path) -> State:
    return PersistentStateMachine(root / "log", lambda: None).state


def check(step: str, root: Path, *, ended: bool) -> None:
    """Check the invariants that hold after a kill, and after a later process has completed the step."""
    stores = {name: hash_stored_files(BlobStore(root / name)) for name in "abs"}
    bad = {name for name, files in stores.items() if any(actual != digest for digest, actual in files.items())}
    # The copy that was corrupted before the step is expected to remain until the step detects it.
    assert bad <= ({"b"} if step == "scrub" and not ended else set()), "a file has its name and other bytes"
    row = state_of(root).artifacts.get(DIGEST)
    if row is None:
        assert step in ("upload", "pieces", "adopt", "sweep")
        return
    assert row.size_bytes == len(DATA)
    missing = {holder for holder in row.holders if DIGEST not in stores[holder]}
    # A holder record that was already wrong, or whose corrupt copy was just removed, is withdrawn by the next scan.
    assert missing <= ({"b"} if step in ("compare", "scrub") and not ended else set()), "a row says what is not so"
    assert {holder for holder in row.holders if holder not in missing | bad}, "the last good copy is gone"


@pytest.fixture(scope="module", params=["sampled", pytest.param("all", marks=pytest.mark.long("test-chaos"))])
def killed(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> tuple[Path, dict[str, list[int]]]:
    """Return the folder that the killed processes have left, and the points at which each step was killed."""
    strides = [f"{step}={1 if request.param == 'all' else STRIDES.get(step, 2)}" for step in STEPS]
    root = tmp_path_factory.mktemp("killed")
    command = [sys.executable, "-m", "tests.support.storage_crashes", str(root), *strides]
    said = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, timeout=600)
    assert said.returncode == 0
    return root, json.loads(said.stdout)


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.system
def test_kill_leaves_no_partial_file_and_a_restart_completes_the_step(
    step: str, killed: tuple[Path, dict[str, list[int]]]
) -> None:
    folder, kills = killed
    assert len(kills[step]) >= FEWEST
    for number in kills[step]:
        root = folder / step / str(number)
        check(step, root, ended=False)
        run_storage_step(step, root)
        check(step, root, ended=True)
