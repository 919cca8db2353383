"""Compares the cost of the rented machines with the hourly, daily and monthly budgets."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from ringrift_cluster.autoscaler.costs import DAY_MS, HOUR_MS, MONTH_MS, rental_costs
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
        totals = rental_costs(replace(rentals, machines=machines), state.now_ms)
        #: The committed hourly cost. It includes queued pilots, because they can start at any time.
        self.hour = sum(rental.cents for rental in machines.values() if not rental.gone)
        #: Hourly price of each machine, in cents.
        self.of = {name: rental.cents for name, rental in machines.items()}
        self._budget_cents = policy.budget_cents
        #: (period, budget, amount spent) for each daily or monthly budget that is set.
        self._period_budgets = [
            (span, budget, cents)
            for span, budget, cents in (
                ("24 hours", policy.day_budget_cents, totals.day),
                ("30 days", policy.month_budget_cents, totals.month),
            )
            if budget is not None
        ]

    def limit(self, extra_cents: int) -> str:
        """Describe the budget that prevents another machine at this hourly price, or return an empty string."""
        if self.hour + extra_cents > self._budget_cents:
            return f"{self.hour} of {self._budget_cents} cents per hour are already committed"
        return self.exceeded_budget(MIN_BUDGET_HOURS * (self.hour + extra_cents))

    def exceeded_budget(self, cents: int) -> str:
        """Describe the daily or monthly budget that has less than `cents` left, or return an empty string."""
        exceeded = ((span, budget, used) for span, budget, used in self._period_budgets if used + cents > budget)
        return next((f"{used} of {budget} cents were spent in the last {span}" for span, budget, used in exceeded), "")


def is_short_of_money(state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> bool:
    """Check whether the remaining daily or monthly budget is too small to run all machines for another hour."""
    costs = BudgetChecker(state, policy, rented, rentals)
    return bool(costs.exceeded_budget(costs.hour))


def is_over_budget(state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> bool:
    """Check whether the machines exceed the hourly budget, or will exceed the daily or monthly one within an hour."""
    costs = BudgetChecker(state, policy, rented, rentals)
    return costs.hour > policy.budget_cents or bool(costs.exceeded_budget(costs.hour))


def sustainable_rate(policy: Autoscaling) -> tuple[int, str]:
    """Return the hourly cost in cents that the budgets cover indefinitely, and the name of the budget that limits it.

    Costs are recorded in whole hours, and one further hour must always be covered. The budgets are therefore spread
    over slightly more than their period, so that machines at this rate are never terminated for lack of budget.
    """
    rates = [(policy.budget_cents, "budget_cents")]
    for name, period_ms in (("day_budget_cents", DAY_MS), ("month_budget_cents", MONTH_MS)):
        if (budget := getattr(policy, name)) is not None:
            rates.append((budget // (period_ms // HOUR_MS + MIN_BUDGET_HOURS), name))
    return min(rates)
