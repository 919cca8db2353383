"""Reverts of the rules for rent during outages, and for silent rented nodes."""

from __future__ import annotations

from statemachine.clock import ClusterClock
from statemachine.settings import Rental
from tests.simulation.cluster.directed import rent
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import NEVER, Revert


def _charge_all_gaps(rental: Rental, clock: ClusterClock, *, is_confirmed: bool) -> list[tuple[int, int]]:
    return [(clock.convert_to_real_ms(rental.billed_ms), clock.convert_to_real_ms(clock.now_ms))]


REVERTS = {
    "outage-is-free": Revert(
        Rule.SPENDING, rent.stop_voter_beside_rented_machine, {"statemachine.state.REAL_TIME_COSTS": NEVER}
    ),
    "ended-machine-is-charged-for-shutdown": Revert(
        Rule.SPENDING,
        rent.end_rented_machine_before_long_shutdown,
        {"ringrift_cluster.extensions.autoscaler.costs._list_unbilled_spans": _charge_all_gaps},
    ),
    "disabled-autoscaler-keeps-machines": Revert(
        Rule.LEFTOVERS,
        rent.disable_autoscaler_beside_rented_machine,
        {"ringrift_cluster.extensions.autoscaler.runner._has_rentals": lambda state: False},
    ),
    "cpu-jobs-on-gpu-machine-are-free": Revert(
        Rule.SPENDING,
        rent.run_cpu_jobs_on_priced_gpu_machine,
        {"statemachine.accounting.price_shares.DIVIDED_PRICES": NEVER},
    ),
    "silence-is-departure": Revert(
        Rule.RECOVERY, rent.cut_off_pod_for_an_hour, {"statemachine.nodes.membership.SILENT_EPHEMERAL_NODES": NEVER}
    ),
}
