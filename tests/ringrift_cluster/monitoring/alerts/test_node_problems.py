"""The problems that nodes report become alerts."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands.peers import LeavePeer, ReportNodeProblems
from statemachine.errors import Code
from statemachine.schema.peers import PeerStatus
from statemachine.types import NodeProblem, NodeProblemCode
from tests.support.state_machine import StateMachineCluster, given, join_node

EXPIRY = NodeProblem(NodeProblemCode.CERTIFICATE_EXPIRING, "renew it")
UPLOADS = NodeProblem(NodeProblemCode.UPLOADS_FAILING, "HTTP 401")


def count_nodes_by_alert(cluster: StateMachineCluster) -> dict[str, int]:
    return {alarm.kind: alarm.count for alarm in find_state_alerts(cluster.state)}


def test_each_code_has_an_alert_until_its_nodes_recover_or_leave() -> None:
    cluster = given(join_node("a"), join_node("b"))
    cluster.when(ReportNodeProblems("a", (EXPIRY, UPLOADS)), ReportNodeProblems("b", (EXPIRY, EXPIRY)))
    assert count_nodes_by_alert(cluster) == {"certificate_expiring": 2, "uploads_failing": 1}
    cluster.when(ReportNodeProblems("a", ()))
    assert count_nodes_by_alert(cluster) == {"certificate_expiring": 1}
    cluster.when(LeavePeer("b", cluster.state.peers["b"].incarnation))
    assert count_nodes_by_alert(cluster) == {}


def test_the_headline_has_one_text_and_names_a_limited_number_of_nodes() -> None:
    names = [f"gpu-{number}" for number in range(9)]
    cluster = given(*map(join_node, names), *(ReportNodeProblems(name, (EXPIRY,)) for name in names))
    (alarm,) = find_state_alerts(cluster.state)
    assert alarm.count == 9
    assert alarm.headline.count(EXPIRY.text) == 1
    assert [name for name in names if name in alarm.headline] == names[:6]


def test_an_unknown_node_cannot_report() -> None:
    given().assert_refused(ReportNodeProblems("z", (EXPIRY,)), Code.NOT_FOUND, "'z'")


def test_the_transfer_problems_of_a_silent_node_are_no_alerts_until_it_returns() -> None:
    storage = NodeProblem(NodeProblemCode.STORAGE_FAILING, "no room")
    cluster = given(join_node("a"), ReportNodeProblems("a", (EXPIRY, UPLOADS, storage)))
    cluster.advance_time(60_000)
    assert cluster.state.peers["a"].status is PeerStatus.SUSPECT
    assert count_nodes_by_alert(cluster) == {"certificate_expiring": 1}
    cluster.advance_time(2_000, beating=["a"])
    assert count_nodes_by_alert(cluster) == {"certificate_expiring": 1, "uploads_failing": 1, "storage_failing": 1}
