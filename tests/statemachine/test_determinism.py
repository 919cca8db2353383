"""The same log is the same state: under other hash seeds, through a snapshot, and for ever."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
from msgspec import Struct

from statemachine.commands import Once, Signed, effect_of
from statemachine.entries import decode_entry
from statemachine.errors import Done
from statemachine.machine import HANDLERS, SUPPORTED_FEATURE_LEVEL, StateMachine
from statemachine.schema import TABLES
from statemachine.schema.jobs import Actual
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import WorkStatus
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support import histories
from tests.support.histories import digests, history, load, replay
from tests.support.shapes import recorded, shapes

ROOT = Path(__file__).parents[2]
GOLDEN = sorted((ROOT / "tests" / "golden").glob("feature-level-*"))
ENTRIES = 2_000


@pytest.fixture(scope="module")
def log() -> histories.Log:
    return history(seed=15, entries=ENTRIES)


@pytest.fixture(scope="module")
def expected(log) -> dict[str, str | int]:
    return digests(replay(log))


@pytest.mark.many_cases
def test_the_log_of_these_tests_has_every_command_and_goes_to_many_places(log):
    machine = StateMachine()
    seen: dict[str, set[str]] = {"tables": set(), "work": set(), "jobs": set(), "models": set(), "gauntlets": set()}
    took_effect: set[type[Struct]] = {Once, Signed}
    for index, term, entry in log:
        results = machine.apply(index, term, entry)
        commands = decode_entry(entry).commands
        took_effect |= {type(effect_of(c)) for c, r in zip(commands, results, strict=True) if isinstance(r, Done)}
        state = machine.state
        if index % 20 == 0:
            check_rows(state)
            check_indexes(state)
            seen["tables"] |= {name for name, rows in state.tables.items() if rows}
            seen["work"] |= {w.status for w in state.work.values()}
            seen["jobs"] |= {j.actual for j in state.jobs.values()}
            seen["models"] |= {m.status for m in state.models.values()}
            seen["gauntlets"] |= {g.status for g in state.gauntlets.values()}
    assert took_effect == set(HANDLERS)
    assert seen["tables"] == set(TABLES)
    assert (seen["work"], seen["jobs"], seen["models"]) == (set(WorkStatus), set(Actual), set(ModelStatus))
    assert {"running", "accepted"} <= seen["gauntlets"]
    assert machine.internal_errors == 0


@pytest.mark.many_cases
def test_a_history_replays_the_same_under_other_hash_seeds_and_through_a_snapshot(log, expected, tmp_path):
    file = tmp_path / "log.msgpack"
    file.write_bytes(msgspec.msgpack.encode(log))
    assert expected["internal_errors"] == 0
    runs = [
        subprocess.Popen(
            [sys.executable, "-m", "tests.support.histories", "replay", str(file), str(detour)],
            env={**os.environ, "PYTHONHASHSEED": seed},
            cwd=ROOT,
            stdout=subprocess.PIPE,
        )
        for seed, detour in (("1", 0), ("4294967295", ENTRIES // 2))
    ]
    for run in runs:
        out, _ = run.communicate(timeout=120)
        assert run.returncode == 0
        assert json.loads(out) == expected


@pytest.mark.many_cases
@pytest.mark.parametrize("at", [1, 2, 777, 1_999])
def test_the_place_of_the_snapshot_does_not_matter(log, expected, at):
    assert digests(replay(log, detour_at=at)) == expected


@pytest.mark.parametrize("folder", GOLDEN, ids=lambda p: p.name)
def test_a_log_that_was_written_once_replays_to_the_same_state_for_ever(folder: Path):
    """When this fails, the transitions of a released feature level have changed, and replicas would diverge."""
    expected = json.loads((folder / "digests.json").read_text())
    assert digests(replay(load(folder / "log.msgpack"))) == expected


def test_there_is_a_golden_log_for_each_feature_level_that_is_released():
    """The newest level has none until its release."""
    levels = [f"feature-level-{n}" for n in range(1, SUPPORTED_FEATURE_LEVEL + 1)]
    assert [folder.name for folder in GOLDEN] in (levels, levels[:-1])


@pytest.mark.parametrize("level", range(1, SUPPORTED_FEATURE_LEVEL + 1))
def test_a_golden_log_is_written_at_its_level_and_replays(level, tmp_path):
    histories.write_golden(level, tmp_path / "log")
    replayed = replay(load(tmp_path / "log" / "log.msgpack"))
    assert replayed.state.cluster.feature_level == level
    assert digests(replayed) == json.loads((tmp_path / "log" / "digests.json").read_text())
    assert recorded(tmp_path / "log") == shapes(level)
