"""The items of a test, and so its game records, stay until `retention.work_ms` after the end of the test."""

from __future__ import annotations

import pytest

from statemachine.commands import Command
from statemachine.commands.deletions import DeleteResource, PurgeConfig
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.commands.work import CancelWork
from statemachine.deletion import config_rows
from statemachine.deletion.resources import plan_deletion
from statemachine.feature_levels import KEPT_TEST_GAMES, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Retention
from statemachine.types import Evidence, Format
from tests.statemachine.invariants import check_indexes
from tests.support.champions import league
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    change_setting,
    digest_of,
    train_candidate,
)

WORK_MS = 20_000
START_PLAN = StartPlan("test", CONFIG, Format.SEQUENTIAL, (f"{digest_of('m1')}@policy-only", "random"), 100)
END_PLAN = EndPlan("test", "cancelled", "enough")
START_GATE = StartGauntlet("test", CONFIG, digest_of("m1"), "random")
END_GATE = ConcludeGauntlet("test", "abandoned", Evidence("gauntlet"))


def start_test(start: Command, level: int = SUPPORTED_FEATURE_LEVEL, item_config: str = CONFIG) -> StateMachineCluster:
    """Return a cluster with a running test, whose items `w1` and `w2` have finished."""
    cluster = league("m0", level=level)
    cluster.apply_steps(change_setting("retention", Retention(work_ms=WORK_MS)), *train_candidate("m1"), start)
    for name in ("w1", "w2"):
        cluster.apply_steps(add_work(name, "evaluation", item_config, gauntlet="test"), CancelWork(name))
    return cluster


@pytest.mark.parametrize(("start", "end"), [(START_PLAN, END_PLAN), (START_GATE, END_GATE)], ids=["plan", "gate"])
def test_retention_counts_from_the_end_of_the_test(start: Command, end: Command) -> None:
    cluster = start_test(start).advance_time(3 * WORK_MS + 5_000)
    cluster.apply_steps(end)
    assert "w1" in cluster.advance_time(WORK_MS - 1).state.work
    check_indexes(cluster.state)
    assert "w1" not in cluster.advance_time(1).state.work


def test_an_earlier_level_counts_from_the_end_of_the_item() -> None:
    assert "w1" not in start_test(START_PLAN, KEPT_TEST_GAMES - 1).advance_time(WORK_MS).state.work


def test_a_test_does_not_keep_an_item_of_another_config() -> None:
    assert "w1" not in start_test(START_PLAN, item_config="other").advance_time(WORK_MS).state.work


def test_the_deletion_of_a_test_moves_no_deadline_earlier(monkeypatch: pytest.MonkeyPatch) -> None:
    """A replica that starts from a snapshot would otherwise delete the item at another entry than its peers."""
    monkeypatch.setattr(config_rows, "PURGE_BATCH_ROWS", 1)
    cluster = start_test(START_PLAN).advance_time(2 * WORK_MS)
    cluster.apply_steps(END_PLAN)
    resource = f"config/{CONFIG}"
    cluster.apply_steps(DeleteResource(resource, plan_deletion(cluster.state, resource, stop=True).confirmation, True))
    assert (list(cluster.state.work), cluster.state.row_deadline_ms("work", "w2")) == (["w2"], 0)
    cluster.apply_steps(PurgeConfig(CONFIG))
    assert not cluster.state.work
