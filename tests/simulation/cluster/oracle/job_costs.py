"""Asserts that the jobs on a machine together cost as much as the machine.

The oracle compares the steps in which a machine keeps the same jobs. A job is charged its average share for its whole
time, so jobs that have seen a change of the price, an outage or a loss are not compared.
"""

from __future__ import annotations

from statemachine.accounting.costs import job_cost
from statemachine.feature_levels import DIVIDED_PRICES
from statemachine.schema.jobs import Job
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World

#: Allows for the rounding of shares.
TOLERANCE = 0.02


class JobCostOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The fences of each machine's jobs at the previous step, with the time and the total cost of the jobs.
        self._previous: dict[str, tuple[list[int], int, int]] = {}

    def check_step(self) -> None:
        state = self._world.state
        previous, self._previous = self._previous, {}
        if not state.cluster.supports(DIVIDED_PRICES):
            return
        for name, fences in state.index.live_jobs.items():
            jobs = [state.jobs[job] for job in fences]
            if not (cents := self._find_constant_price_cents(name, jobs)):
                continue
            total = sum(job_cost(state, job).cent_ms for job in jobs)
            self._previous[name] = ([*fences.values()], state.now_ms, total)
            earlier_fences, earlier_ms, earlier_total = previous.get(name, ([], 0, 0))
            if earlier_fences == [*fences.values()] and state.now_ms > earlier_ms:
                charged_cents = (total - earlier_total) / (state.now_ms - earlier_ms)
                if abs(charged_cents - cents) > TOLERANCE * cents:
                    text = f"{name} costs {cents:.0f} cents per hour, but its jobs cost {charged_cents:.0f}"
                    self._world.findings.report(Rule.SPENDING, text)

    def _find_constant_price_cents(self, name: str, jobs: list[Job]) -> float:
        """Return the machine's hourly price, or 0 if it has none or its jobs are not compared."""
        state = self._world.state
        history, start_ms = state.prices.get(name), min(job.granted_at_ms for job in jobs)
        has_lost_jobs = name in state.index.awaited_jobs or any(job.returned_at_ms for job in jobs)
        if history is None or has_lost_jobs or state.clock.sum_gaps_ms(start_ms, state.now_ms + 1):
            return 0
        last = history.periods[-1]
        return (last.microcents or 0) / 1e6 if last.since_ms <= start_ms else 0
