"""Compares the cost of the rented machines with the hourly, daily and monthly budgets."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.costs import DAY_MS, HOUR_MS, MONTH_MS, compute_rental_costs
from statemachine.settings import Autoscaling, Rental, Rentals, Rented
from statemachine.state import State

#: A machine is launched only if the daily and monthly budgets cover all machines for this many hours. Machines are
#: terminated while those budgets cover less than one hour.
MIN_BUDGET_HOURS = 2


class BudgetChecker:
    """Compares the cost of all rented machines with the budgets."""

    def __init__(self, state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> None:
        default_records = {name: Rental(rental.type, rental.cents, state.now_ms) for name, rental in rented.items()}
        machines = default_records | dict(rentals.machines)
        totals = compute_rental_costs(replace(rentals, machines=machines), state.cost_clock)
        #: The committed hourly cost. It includes queued pilots, because they can start at any time.
        self.committed_hourly_cents = sum(rental.cents for rental in machines.values() if not rental.gone)
        #: Hourly price of each machine, in cents.
        self.machine_prices = {name: rental.cents for name, rental in machines.items()}
        self._budget_cents = policy.budget_cents
        #: (period, budget, amount spent) for each daily or monthly budget that is set.
        self._period_budgets: list[tuple[str, int, int]] = []
        if policy.day_budget_cents is not None:
            self._period_budgets.append(("24 hours", policy.day_budget_cents, totals.day))
        if policy.month_budget_cents is not None:
            self._period_budgets.append(("30 days", policy.month_budget_cents, totals.month))

    def is_nearly_exhausted(self) -> bool:
        """Check whether the remaining daily or monthly budget is too small to run all machines for another hour."""
        return bool(self.describe_exceeded_budget(self.committed_hourly_cents))

    def is_over_budget(self) -> bool:
        """Check whether the machines exceed the hourly budget, or will exceed the daily or monthly one in an hour."""
        return self.committed_hourly_cents > self._budget_cents or self.is_nearly_exhausted()

    def describe_budget_blocking_launch(self, extra_cents: int) -> str:
        """Describe the budget that prevents another machine at this hourly price, or return an empty string."""
        hourly_cents = self.committed_hourly_cents + extra_cents
        if hourly_cents > self._budget_cents:
            return f"{self.committed_hourly_cents} of {self._budget_cents} cents per hour are already committed"
        return self.describe_exceeded_budget(MIN_BUDGET_HOURS * hourly_cents)

    def describe_exceeded_budget(self, cents: int) -> str:
        """Describe the daily or monthly budget that has less than `cents` left, or return an empty string."""
        for period, budget_cents, spent_cents in self._period_budgets:
            if spent_cents + cents > budget_cents:
                return f"{spent_cents} of {budget_cents} cents were spent in the last {period}"
        return ""


def compute_sustainable_hourly_cost(policy: Autoscaling) -> tuple[int, str]:
    """Return the hourly cost in cents that the budgets cover indefinitely, and the name of the budget that limits it.

    Costs are recorded in whole hours, and one further hour must always be covered. The budgets are therefore spread
    over slightly more than their period, so that machines at this rate are never terminated for lack of budget.
    """
    rates = [(policy.budget_cents, "budget_cents")]
    for name, period_ms in (("day_budget_cents", DAY_MS), ("month_budget_cents", MONTH_MS)):
        if (budget := getattr(policy, name)) is not None:
            rates.append((budget // (period_ms // HOUR_MS + MIN_BUDGET_HOURS), name))
    return min(rates)
