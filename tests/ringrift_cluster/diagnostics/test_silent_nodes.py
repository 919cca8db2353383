"""`why` does not present a node's last report as a current fact, and says when an item leaves a silent node."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from statemachine.commands.jobs import ReleaseJob
from statemachine.commands.peers import RemovePeer
from statemachine.schema.peers import STOPPING
from statemachine.settings import Timing
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node
from tests.support.messages import mentions
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_template,
    given,
    join_node,
)

TIMING = Timing(heartbeat_ms=2_000, suspect_after_ms=10_000, dead_after_ms=20_000, start_within_ms=60_000)
RETIRE = "ringrift-node nodes retire gone"


def explanation(cluster: StateMachineCluster) -> str:
    return SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w"]).sentence


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("remedy", ["wait", "retire"])
def test_why_states_the_remaining_wait_and_the_command_that_ends_it(nodes: int, remedy: str) -> None:
    cluster = given(change_setting("timing", TIMING), join_gang_node("gone"), join_gang_node("up"))
    cluster.apply_steps(
        add_gang_work("w", nodes), assign_work("w", "gone") if nodes == 1 else assign_gang("w", "up", "gone")
    )
    cluster.advance_time(12_000, beating=["up"])
    assert all(mentions(explanation(cluster), value) for value in ("suspect", 48))
    assert RETIRE not in explanation(cluster)
    if nodes == 2:
        cluster.apply_steps(ReleaseJob("w.1", 1, "asked"))
    cluster.advance_time(10_000, beating=["up"])
    assert all(mentions(explanation(cluster), value) for value in ("dead", 38, RETIRE))
    if remedy == "retire":
        cluster.apply_steps(RemovePeer("gone"))
    else:
        cluster.advance_time(38_000, beating=["up"])
    assert cluster.status("w") == "pending"


@pytest.mark.parametrize("report", [STOPPING, "no shim"])
def test_only_a_report_of_stopping_points_to_the_check_for_clones(report: str) -> None:
    cluster = given(define_template(), join_node("a", not_ready=report), add_work("w"))
    node_explanation = explain_node(SchedulingExplainer(cluster.state), cluster.state.peers["a"])
    assert [reason.code for reason in node_explanation.reasons] == ["not_ready"]
    for sentence in (node_explanation.sentence, explanation(cluster)):
        assert ("timing.suspect_after_ms" in sentence) == (report == STOPPING)
