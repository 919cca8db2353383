"""Conditions are grouped into alerts, whose headlines may be sent to a webhook."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts.grouping import MAX_NAMED_NODES, group_into_alerts
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition
from tests.support.messages import mentions


def test_each_kind_and_scope_has_one_alert_about_its_first_condition() -> None:
    alerts = group_into_alerts(
        [
            AlertCondition("failing", "first", scope="training", work="item-1", count=2),
            AlertCondition("idle", "second", scope="training"),
            AlertCondition("failing", "third", scope="export", work="item-3"),
            AlertCondition("failing", "fourth", scope="training", work="item-4"),
        ]
    )
    rows = [(alert.kind, alert.work, alert.count) for alert in alerts]
    assert rows == [("failing", "item-1", 3), ("idle", "", 1), ("failing", "item-3", 1)]


def test_an_alert_names_a_few_other_nodes_and_counts_the_rest() -> None:
    nodes = [f"gpu-{letter}" for letter in "abcdefghijklm"]
    (alert,) = group_into_alerts(AlertCondition("idle", f"{node} is idle", node=node) for node in nodes)
    named_count = 1 + MAX_NAMED_NODES
    assert [node for node in nodes if node in alert.headline] == nodes[:named_count]
    assert mentions(alert.headline, len(nodes) - named_count)
    assert (alert.faulty_node, alert.count) == (nodes[0], len(nodes))


def test_the_output_of_a_program_is_not_in_the_headline_and_does_not_hide_the_remedy() -> None:
    (alert,) = group_into_alerts([AlertCondition("failing", "training failed", "retry", "hunter2\ntraceback")])
    first_line, second_line = alert.sentence.splitlines()
    assert "hunter2" not in alert.headline
    assert first_line.startswith(alert.headline)
    assert mentions(first_line, "hunter2", "retry")
    assert second_line == "traceback"
