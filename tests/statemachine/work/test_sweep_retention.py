"""Before `KEPT_RESULTS`, the lines of a sweep expire together, one retention period after its end."""

from __future__ import annotations

from statemachine.commands.sweeps import AddLines, SweepLine
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.settings import Retention
from tests.support.state_machine import StateMachineCluster, change_setting, given, rows_digest

RETENTION_MS = 60_000


def given_sweep() -> StateMachineCluster:
    lines = tuple(SweepLine(number, "true") for number in (1, 2, 3))
    retention = change_setting("retention", Retention(work_ms=RETENTION_MS))
    return given(retention, AddLines("s", lines, 3_600_000), level=KEPT_RESULTS - 1)


def test_a_finished_line_stays_until_the_retention_period_after_the_last_line_has_passed():
    cluster = given_sweep()
    cluster.apply_steps(CancelWork("s-2"), CancelWork("s-3"))
    cluster.advance_time(3 * RETENTION_MS)
    cluster.apply_steps(CancelWork("s-1"))
    cluster.advance_time(RETENTION_MS - 1)
    assert len(cluster.state.work) == 3
    cluster.advance_time(2)
    assert not cluster.state.work
    assert not cluster.state.index.line_ends


def test_a_retry_extends_the_retention_equally_on_a_replica_that_has_loaded_a_snapshot():
    cluster = given_sweep()
    cluster.apply_steps(CancelWork("s-1"), CancelWork("s-2"), CancelWork("s-3"))
    cluster.advance_time(RETENTION_MS - 1)
    cluster.apply_steps(RetryWork("s-1"))
    cluster.advance_time(10_000)
    replicas = cluster, cluster.copy_via_snapshot()
    for replica in replicas:
        replica.apply_steps(CancelWork("s-1"))
    for step_ms, line_count in ((RETENTION_MS - 1, 3), (1, 1), (1, 0)):
        assert [len(replica.advance_time(step_ms).state.work) for replica in replicas] == [line_count] * 2
        assert len({rows_digest(replica.state) for replica in replicas}) == 1
