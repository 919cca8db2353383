"""The cost of machine time.

A job pays its share (see `price_shares`) of its machine's price (see `prices`). A job from before `DIVIDED_PRICES` has
no share, and pays for its GPUs or, on a machine without GPUs, for its CPU slots.
"""

from __future__ import annotations

from collections.abc import Iterable

from statemachine.accounting import gap_time, price_shares, prices, usage
from statemachine.clock import TimeRange
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.models import Cost
from statemachine.schema.prices import PricePeriod
from statemachine.state import State

#: Upper bound that keeps a sum within the wire format's integer range, whatever prices are configured.
MAX_TOTAL = 2**62
_UNKNOWN_MACHINE = (PricePeriod(0, None, False, 0, 0),)


def hourly_price_cents(state: State, peer: str) -> int | None:
    """Return a machine's hourly price in cents, rounded up, or None if the price is unknown."""
    microcents = prices.current_price_microcents(state, peer)
    return None if microcents is None else -(-microcents // prices.MICROCENTS_PER_CENT)


def job_cost(state: State, job: Job, time_range: TimeRange | None = None) -> Cost:
    """Return the machine time and cost of a job within a time range. A running job is counted until now.

    As in `usage`, lost jobs are not counted.
    """
    if job.actual is Actual.LOST:
        return Cost()
    start_ms, end_ms = job.granted_at_ms, job.finished_at_ms or state.now_ms
    gap_ms = gap_time.measure_run_time_in_gaps(state, job)
    if time_range is not None:
        all_gaps_ms = state.cost_clock.sum_gaps_ms(start_ms, end_ms) if gap_ms else 0
        start_ms, end_ms = max(start_ms, time_range.start_ms), min(end_ms, time_range.end_ms)
        if gap_ms:
            gap_ms -= all_gaps_ms - time_range.clock.sum_gaps_ms(start_ms, end_ms)
    periods = prices.price_periods(state, job.peer) or _UNKNOWN_MACHINE
    if job.peer not in state.prices:
        # Each period is rounded separately. Below level 4, the stored cost must be exactly that of earlier releases.
        periods = periods[:1]
    share = price_shares.measure_share(state, job) if job.price_share else None
    if periods[-1].since_ms <= start_ms < end_ms and gap_ms <= 0:
        # Nearly every job runs within its machine's latest period.
        return sum_costs([_job_cost_in_price_period(job, share, periods[-1], end_ms - start_ms)])
    overlaps = [
        (period, until_ms - since_ms)
        for period, since_ms, until_ms in prices.iter_periods_in_time_range(periods, start_ms, end_ms)
    ]
    if overlaps and gap_ms > 0:
        last_period, _ = overlaps[-1]
        overlaps.append((last_period, gap_ms))
    return sum_costs(_job_cost_in_price_period(job, share, *overlap) for overlap in overlaps)


def _job_cost_in_price_period(job: Job, share: int | None, period: PricePeriod, duration_ms: int) -> Cost:
    machine_ms = usage.job_machine_ms(job, job.granted_at_ms + duration_ms)
    if period.microcents is None:
        return Cost(machine_ms, unpriced_ms=machine_ms)
    if share is not None:
        divisor = price_shares.WHOLE * prices.MICROCENTS_PER_CENT
        return Cost(machine_ms, period.microcents * duration_ms * share // divisor)
    if period.gpus:
        units = period.gpus
        # The machine time already counts each of the job's GPUs.
        used_units = 1 if job.gpus else 0
    else:
        units = max(period.cpu_slots, 1)
        used_units = min(job.needs.cpu_slots, units)
    return Cost(machine_ms, period.microcents * machine_ms * used_units // (units * prices.MICROCENTS_PER_CENT))


def sum_costs(costs: Iterable[Cost]) -> Cost:
    machine_ms = cent_ms = unpriced_ms = 0
    for cost in costs:
        machine_ms += cost.machine_ms
        cent_ms += cost.cent_ms
        unpriced_ms += cost.unpriced_ms
    return Cost(min(machine_ms, MAX_TOTAL), min(cent_ms, MAX_TOTAL), min(unpriced_ms, MAX_TOTAL))
