"""The same Raft log produces the same state with any hash seed, through a snapshot, and in every later release."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest

from statemachine.commands import AttributedCommand, IdempotentCommand, SignedCommand, unwrap_command
from statemachine.commands.artifacts import ExpireOldFile
from statemachine.entries import decode_entry
from statemachine.errors import Done
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.machine import HANDLERS, StateMachine
from statemachine.schema.jobs import Actual
from statemachine.schema.models import ModelStatus
from statemachine.schema.tables import TABLES
from statemachine.schema.work import WorkStatus
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support import histories, log_digests, pipelines
from tests.support.champions import league
from tests.support.expiring_details import record_log_with_expiry
from tests.support.histories import generate_history
from tests.support.log_digests import compute_digests, load_log, replay_log
from tests.support.old_files import build_cluster_with_old_games
from tests.support.shapes import build_shapes, read_recorded_shapes
from tests.support.state_machine import digest_of
from tests.support.upgrades import upgrade_cluster

ROOT = Path(__file__).parents[2]
GOLDEN = sorted((ROOT / "tests" / "compat" / "golden").glob("feature-level-*"))
ENTRIES = 1_000
#: Histories are added until all goals are reached. If this many are not enough, improve `command_generators`.
MAX_HISTORIES = 12
#: Every command, table and status that the histories must reach.
WRAPPERS = (AttributedCommand, IdempotentCommand, SignedCommand)
GOALS = frozenset(
    {
        *(f"command {kind.__name__}" for kind in HANDLERS if kind not in WRAPPERS),
        *(f"table {name}" for name in TABLES),
        *(f"work {status}" for status in WorkStatus),
        *(f"job {status}" for status in Actual),
        *(f"model {status}" for status in ModelStatus),
        "gauntlet running",
        "gauntlet accepted",
        *pipelines.GOALS,
    }
)


class Run(NamedTuple):
    """A log, the digests of its final state, and the goals that it reached."""

    log: histories.Log
    digests: dict[str, str | int]
    reached: set[str]


def checked_run(log: histories.Log) -> Run:
    """Apply a log, and check the invariants along the way."""
    machine = StateMachine()
    reached: set[str] = set()
    for index, term, entry in log:
        results = zip(decode_entry(entry).commands, machine.apply(index, term, entry), strict=True)
        reached |= {f"command {type(unwrap_command(c)).__name__}" for c, result in results if isinstance(result, Done)}
        state = machine.state
        if index % 10 == 0:
            reached |= {f"table {name}" for name, rows in state.tables.items() if rows}
            reached |= {f"work {row.status}" for row in state.work.values()}
            reached |= {f"job {row.actual}" for row in state.jobs.values()}
            reached |= {f"model {row.status}" for row in state.models.values()}
            reached |= {f"gauntlet {row.status}" for row in state.gauntlets.values()}
        if index % 40 == 0:
            check_rows(state)
            check_indexes(state)
            pipelines.check_pipelines(state)
            reached |= pipelines.reached_goals(state)
    assert machine.internal_errors == 0, machine.last_internal_error
    return Run(log, compute_digests(machine), reached)


def record_log_with_upgrade() -> histories.Log:
    cluster = league("m1", "m2", level=BASE_LEVEL)
    upgrade_cluster(cluster)
    return cluster.advance_time(20_000).log


def record_log_with_full_store() -> histories.Log:
    cluster = build_cluster_with_old_games("old")
    cluster.apply_steps(ExpireOldFile(digest_of("old"), "a"))
    return cluster.log


def unreached(runs: list[Run]) -> frozenset[str]:
    return GOALS.difference(*(run.reached for run in runs))


@pytest.fixture(scope="module")
def runs() -> list[Run]:
    """Take one seed after another until all goals are reached, because a new command changes every seed's history."""
    runs: list[Run] = []
    # A random history is too short for anything to expire, and starts at the newest level.
    fixed_runs = [
        *map(checked_run, (record_log_with_expiry(), record_log_with_upgrade(), record_log_with_full_store()))
    ]
    while unreached([*runs, *fixed_runs]) and len(runs) < MAX_HISTORIES:
        runs.append(checked_run(generate_history(seed=len(runs), entries=ENTRIES)))
    return [*runs, *fixed_runs]


@pytest.mark.system
@pytest.mark.many_cases
def test_the_logs_of_these_tests_reach_every_command_table_and_status(runs):
    assert not unreached(runs), (
        "add a maker for these to tests/support/command_generators.py, at the newest feature level"
    )


@pytest.mark.system
@pytest.mark.many_cases
def test_a_history_replays_the_same_under_other_hash_seeds_and_through_a_snapshot(runs, tmp_path):
    files = [tmp_path / f"{number}.msgpack" for number in range(len(runs))]
    for file, run in zip(files, runs, strict=True):
        file.write_bytes(msgspec.msgpack.encode(run.log))
    for hash_seed, snapshot_at in (("1", 0), ("4294967295", ENTRIES // 2)):
        output = subprocess.check_output(
            [sys.executable, "-m", "tests.support.log_digests", "replay", str(snapshot_at), *files],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            cwd=ROOT,
        )
        assert json.loads(output) == [run.digests for run in runs]


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize(
    "at",
    [
        pytest.param(1, marks=pytest.mark.long("test-slow")),
        2,
        777,
        pytest.param(ENTRIES - 1, marks=pytest.mark.long("test-slow")),
    ],
)
def test_the_place_of_the_snapshot_does_not_matter(runs, at):
    assert compute_digests(replay_log(runs[0].log, detour_at=at)) == runs[0].digests


@pytest.mark.parametrize("folder", GOLDEN, ids=lambda p: p.name)
def test_a_log_that_was_written_once_replays_to_the_same_state_for_ever(folder: Path):
    """When this fails, the transitions of a released feature level have changed, and replicas would diverge."""
    expected = json.loads((folder / "digests.json").read_text())
    assert compute_digests(replay_log(load_log(folder / "log.msgpack"))) == expected


def test_there_is_a_golden_log_for_each_feature_level_that_is_released():
    """The newest feature level has no golden log until it is released."""
    levels = [f"feature-level-{n}" for n in range(1, SUPPORTED_FEATURE_LEVEL + 1)]
    assert [folder.name for folder in GOLDEN] in (levels, levels[:-1])


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize(
    "level",
    [
        *(pytest.param(level, marks=pytest.mark.long("test-slow")) for level in range(1, SUPPORTED_FEATURE_LEVEL)),
        SUPPORTED_FEATURE_LEVEL,
    ],
)
def test_a_golden_log_is_written_at_its_level_and_replays(level, tmp_path):
    log_digests.write_golden(level, tmp_path / "log")
    replayed = replay_log(load_log(tmp_path / "log" / "log.msgpack"))
    assert replayed.state.cluster.feature_level == level
    assert compute_digests(replayed) == json.loads((tmp_path / "log" / "digests.json").read_text())
    assert read_recorded_shapes(tmp_path / "log") == build_shapes(level)
