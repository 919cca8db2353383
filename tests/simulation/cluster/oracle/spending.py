"""Asserts that the provider's bill stays within the budgets and is counted, and that idle machines are reported.

A restored cluster lacks the spending after its backup, so the daily budget is not checked after a restore, and the
count of useless launches starts again.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.extensions.autoscaler.costs import compute_rental_costs
from statemachine.feature_levels import REAL_TIME_COSTS
from statemachine.query_results import Alarm
from tests.simulation.cluster.cloud import OFFER, Invoice, Provider, sum_cents
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.simulation.cluster.world import World

#: The longest time for which a machine may be billed without running a program and without an alert.
MAX_UNREPORTED_IDLE_MS = 2 * HOUR_MS
#: The time within which the machines of an earlier cluster ID must raise an alert.
MAX_UNREPORTED_FOREIGN_MS = 30 * MINUTE_MS
#: The number of machines that may be launched in a row without any of them running a program.
MAX_USELESS_LAUNCHES = 6
#: The counted cost may exceed the bill by this much for each machine, because the autoscaler counts a machine
#: until it is sure that the machine is gone or was never created.
LATE_CENTS = 2 * OFFER.cents
MACHINE_ALERTS = frozenset({"unknown_machines", "machines_not_ended", "idle_machines", "last_copies"})


class SpendingOracle:
    def __init__(self, world: World, provider: Provider) -> None:
        self._world = world
        self._provider = provider
        self._restored_at_ms = 0
        #: When an alert about rented machines, and one about unknown machines, was last active.
        self._reported_at_ms = self._unknown_reported_at_ms = 0
        #: The machines whose termination an operator requested.
        self.requested_terminations: set[str] = set()

    def observe_restore(self) -> None:
        self._restored_at_ms = self._world.now_ms
        # A termination that had begun at the time of the backup may finish.
        machines = self._world.state.machines().items()
        self.requested_terminations.update(name for name, entry in machines if entry.rented and entry.rented.ending)

    def observe_termination(self, machine: Machine) -> None:
        if self._is_foreign(self._provider.invoices[machine.name]):
            self._report(f"the autoscaler terminated {machine.name}, which an earlier cluster launched")

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        now_ms, kinds = self._world.now_ms, {alert.kind for alert in alerts}
        if kinds & MACHINE_ALERTS:
            self._reported_at_ms = now_ms
        if "unknown_machines" in kinds:
            self._unknown_reported_at_ms = now_ms
        for machine in self._provider.list_machines():
            invoice = self._provider.invoices[machine.name]
            idle_ms = now_ms - max(invoice.launched_at_ms, machine.worked_at_ms or 0, self._reported_at_ms)
            if idle_ms > MAX_UNREPORTED_IDLE_MS:
                self._report(f"{machine.name} has run nothing for {idle_ms // MINUTE_MS} min, without an alert")
            unreported_ms = now_ms - max(self._restored_at_ms, self._unknown_reported_at_ms)
            if self._is_foreign(invoice) and unreported_ms > MAX_UNREPORTED_FOREIGN_MS:
                self._report(f"{machine.name} of an earlier cluster is billed without an alert")
        self._check_useless_launches()
        self._check_budgets()

    def _is_foreign(self, invoice: Invoice) -> bool:
        is_earlier = invoice.cluster_id != self._world.cluster.cluster_id
        return is_earlier and invoice.machine.name not in self.requested_terminations

    def _check_useless_launches(self) -> None:
        invoices = self._provider.invoices.values()
        recent = [invoice for invoice in invoices if invoice.launched_at_ms >= self._restored_at_ms]
        last = recent[-MAX_USELESS_LAUNCHES - 1 :]
        if len(last) > MAX_USELESS_LAUNCHES and all(invoice.machine.worked_at_ms is None for invoice in last):
            cents = sum_cents(charge for invoice in last for charge in invoice.all_charges)
            self._report(f"{len(last)} machines were launched in a row for {cents:.0f} cents, and none ran a program")

    def _check_budgets(self) -> None:
        state, invoices = self._world.state, self._provider.invoices
        policy = state.autoscaling
        hourly_cents = OFFER.cents * len(self._provider.list_machines())
        if hourly_cents > policy.budget_cents:
            self._report(f"machines cost {hourly_cents} cents per hour, but the budget is {policy.budget_cents}")
        cluster = self._world.cluster
        if self._restored_at_ms or cluster.has_just_elected:
            return  # A backup lacks the spending after it, and a new leader has yet to record the outage.
        day_start_ms = cluster.wall_ms - 24 * HOUR_MS
        charges = [charge for invoice in invoices.values() for charge in invoice.charges]
        # Without a leader, nothing can terminate a machine. Its rent during an outage may therefore exceed the budget.
        controlled_cents = sum_cents((charge for charge in charges if not charge.is_outage), day_start_ms)
        if policy.day_budget_cents is not None and controlled_cents > policy.day_budget_cents:
            self._report(f"the bill is {controlled_cents:.0f} cents, but the daily budget is {policy.day_budget_cents}")
        billed_cents = sum_cents(charges, day_start_ms)
        # The cluster counts whole hours. At earlier levels, its day does not advance during an outage.
        oldest_ms = day_start_ms - HOUR_MS if cluster.first_level >= REAL_TIME_COSTS else 0
        max_cents = sum(sum_cents(invoice.all_charges, oldest_ms) for invoice in invoices.values())
        counted_cents = compute_rental_costs(state.rentals, state.cost_clock).day
        launches = len(invoices.keys() | state.rentals.machines.keys())
        if not billed_cents - launches <= counted_cents <= max_cents + LATE_CENTS * launches:
            self._report(f"the cluster counts {counted_cents} cents, but the bill is {billed_cents:.0f}")

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.SPENDING, description)
