"""Rented machines in the cluster state: ownership by name, and alerts that need an operator."""

import pytest

from ringrift_cluster.extensions.autoscaler.alerts import HELD_TIMEOUT_MS, TERMINATION_TIMEOUT_MS
from statemachine.nodes.rentals import machine_name_prefix, matches_cluster_machine_name_format
from statemachine.settings import Autoscaling, Machine, Rental, Rentals, Rented
from tests.support.extensions import collect_all_alerts
from tests.support.messages import mentions
from tests.support.state_machine import change_setting, given

CLUSTER = "5c0e1f7a99"


@pytest.mark.parametrize(
    ("name", "ours"),
    [
        (f"{machine_name_prefix(CLUSTER)}1f", True),
        ("rented-1234abcd", True),  # The name format of release 0.2.0.
        (f"{machine_name_prefix('0000000000')}1f", False),
        ("gpu-7", False),
        (f"{machine_name_prefix(CLUSTER)}1f; rm", False),
        (f"{machine_name_prefix(CLUSTER)}{'1' * 64}", False),
    ],
)
def test_a_name_tells_whose_machine_it_may_be(name: str, ours: bool) -> None:
    assert matches_cluster_machine_name_format(name, CLUSTER) is ours


def test_unknown_or_unterminated_machines_and_failing_types_raise_alerts() -> None:
    ending = Machine(rented=Rented("l4", 35, 0, "it had no job"))
    kept = Rentals(
        {"rented-1": Rental("l4", 35, 0), "rented-2": Rental("l4", 35, 0, ending_ms=1)}, failures={"l4": 2, "h100": 1}
    )
    cluster = given(change_setting("machine/rented-2", ending), change_setting("rentals", kept))
    assert {alarm.kind for alarm in collect_all_alerts(cluster.state)} == {"unknown_machines", "machines_without_node"}
    cluster.advance_time(TERMINATION_TIMEOUT_MS + 1)
    found = {alarm.kind: alarm.sentence for alarm in collect_all_alerts(cluster.state)}
    assert "rented-1" in found["unknown_machines"]
    assert mentions(found["machines_not_ended"], "rented-2", 60)
    assert "--retry l4" in found["machines_without_node"]


def test_the_alerts_about_pilots_quote_the_batch_schedulers_reason() -> None:
    held = Rental("l4", 0, 0, queued_ms=1, blocked="JobHeldAdmin", blocked_ms=1)
    failed = Rental("a100", 0, 0, "failed", gone=True, queued_ms=1, blocked="BadConstraints", blocked_ms=1)
    cluster = given(
        change_setting("autoscaling", Autoscaling(enabled=True, provider=("x",))),
        change_setting("machine/rented-1", Machine(rented=Rented("l4"))),
        change_setting("rentals", Rentals({"rented-1": held, "rented-2": failed}, failures={"a100": 2})),
    )
    assert "held_pilots" not in {alarm.kind for alarm in collect_all_alerts(cluster.state)}
    cluster.advance_time(HELD_TIMEOUT_MS + 1)
    found = {alarm.kind: alarm.sentence for alarm in collect_all_alerts(cluster.state)}
    assert mentions(found["held_pilots"], "rented-1", "JobHeldAdmin", 10)
    assert "BadConstraints" in found["machines_without_node"]
