"""Computes a machine's bill from its uptime, and the part of the bill that no job used."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import astuple, replace

from ringrift_cluster.protocol.costs import ConfigCost, CostRow, NodeCost
from statemachine.accounting import costs, prices
from statemachine.clock import TimeRange
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.models import Cost
from statemachine.schema.prices import PriceShare
from statemachine.state import State
from statemachine.types import Needs

#: A sum of jobs is priced like one long job, whose other fields do not affect its cost.
_SUMMED_JOB = Job("", "", "", "", "", 0, 0, Desired.RUN, Actual.SUCCEEDED, 0, 0, 0, Needs(), 0)


class JobCharge(NamedTuple):
    config: str
    node: str
    cost: Cost
    #: The job's use of the machine, with `machine_ms` as GPU time or, on a machine without GPUs, as CPU slot time.
    used: Cost
    #: The part of `used` that precedes the machine's recorded uptime, which the bill would otherwise omit.
    unmetered: Cost
    jobs: int = 1


def compute_job_charge(state: State, job: Job, time_range: TimeRange) -> JobCharge:
    """Return the cost of a job within a time range."""
    cost = costs.job_cost(state, job, time_range)
    periods = prices.price_periods(state, job.peer)
    if not periods:
        return JobCharge(job.config, job.peer, cost, cost, cost)
    first = periods[0]
    has_gpus = any(period.gpus for period in periods)
    # `Cost.machine_ms` counts the run time of a job without a GPU once, however many slots the job uses.
    units = int(bool(job.gpus)) if has_gpus else max(job.needs.cpu_slots, 1)
    unmetered = Cost()
    if job.granted_at_ms < first.since_ms:
        earlier_range = TimeRange(time_range.start_ms, time_range.clock._replace(now_ms=first.since_ms))
        unmetered = costs.job_cost(state, job, earlier_range)
    return JobCharge(
        job.config,
        job.peer,
        cost,
        _multiply_machine_time_by_slots(cost, units),
        _multiply_machine_time_by_slots(unmetered, units),
    )


def compute_charge_of_deleted_jobs(state: State, row: JobTime, time_range: TimeRange) -> JobCharge:
    """Return the cost of summed jobs within a time range, as if their time were spread evenly over the row's period."""
    job = replace(
        _SUMMED_JOB,
        config=row.config,
        peer=row.peer,
        granted_at_ms=row.start_ms,
        finished_at_ms=row.end_ms,
        needs=Needs(cpu_slots=row.cpu_slots),
        gpus=("",) * row.gpus,
        sharers=row.sharers,
    )
    if row.weighted_shares is not UNSET:
        job = replace(job, price_share=PriceShare(millionths=row.weighted_shares // max(row.run_ms, 1)))
    charge, period_ms = compute_job_charge(state, job, time_range), max(row.end_ms - row.start_ms, 1)

    def scale_cost(cost: Cost) -> Cost:
        return Cost(*(amount * row.run_ms // period_ms for amount in astuple(cost)))

    earlier_jobs = min(round(row.jobs * max(time_range.start_ms - row.start_ms, 0) / period_ms), row.jobs - 1)
    cost, used, unmetered = map(scale_cost, (charge.cost, charge.used, charge.unmetered))
    return JobCharge(row.config, row.peer, cost, used, unmetered, row.jobs - earlier_jobs)


def _multiply_machine_time_by_slots(cost: Cost, units: int) -> Cost:
    return cost if units == 1 else Cost(cost.machine_ms * units, cost.cent_ms, cost.unpriced_ms * units)


def compute_node_bill(state: State, name: str, charges: Sequence[JobCharge], time_range: TimeRange) -> NodeCost:
    """Return a machine's bill within a time range. `charges` are those of its jobs in the same range."""
    bill = costs.sum_costs(
        [_compute_machine_uptime_cost(state, name, time_range), *(charge.unmetered for charge in charges)]
    )
    used = costs.sum_costs(charge.used for charge in charges)
    idle = Cost(
        max(bill.machine_ms - used.machine_ms, 0),
        max(bill.cent_ms - used.cent_ms, 0),
        max(bill.unpriced_ms - used.unpriced_ms, 0),
    )
    return NodeCost(name, bill, idle, get_hourly_price_cents(state, name))


def limit_charges_to_bill(charges: Sequence[JobCharge], node: NodeCost) -> Sequence[JobCharge]:
    """Scale down the charges of a machine's jobs if they exceed its bill.

    Only a job's average share is stored, which can be above its share within the time range, or at a higher price.
    """
    total = sum(charge.cost.cent_ms for charge in charges)
    if total <= node.bill.cent_ms:
        return charges
    return [
        charge._replace(cost=replace(charge.cost, cent_ms=charge.cost.cent_ms * node.bill.cent_ms // total))
        for charge in charges
    ]


def get_hourly_price_cents(state: State, name: str) -> float | None:
    """Return a machine's current hourly price, or None if it is unknown."""
    microcents = prices.current_price_microcents(state, name)
    return None if microcents is None else microcents / prices.MICROCENTS_PER_CENT


def _compute_machine_uptime_cost(state: State, name: str, time_range: TimeRange) -> Cost:
    periods = prices.price_periods(state, name)
    if not periods:
        return Cost()
    parts = []
    start_ms = max(time_range.start_ms, periods[0].since_ms)
    for period, since_ms, until_ms in prices.iter_periods_in_time_range(periods, start_ms, time_range.end_ms):
        if not period.billed:
            continue
        gap_ms = time_range.clock.sum_gaps_ms(since_ms, until_ms)
        if period.is_unconfirmed:
            gap_ms = min(gap_ms, state.clock.omit_long_gaps().sum_gaps_ms(since_ms, until_ms))
        duration_ms = until_ms - since_ms + gap_ms
        machine_ms = duration_ms * (period.gpus or period.cpu_slots)
        if period.microcents is None:
            parts.append(Cost(machine_ms, unpriced_ms=machine_ms))
        else:
            # A machine that accepts no jobs, such as a dedicated voter, counts as one idle slot if it has a price.
            parts.append(Cost(machine_ms or duration_ms, period.microcents * duration_ms // prices.MICROCENTS_PER_CENT))
    return costs.sum_costs(parts)


def descending_cost_sort_key(cost: Cost) -> tuple[int, int]:
    return -cost.cent_ms, -cost.machine_ms


def sum_costs_by_config(rows: Iterable[CostRow]) -> list[ConfigCost]:
    job_counts = Counter[str]()
    costs_by_config: dict[str, list[Cost]] = defaultdict(list)
    for row in rows:
        job_counts[row.config] += row.jobs
        costs_by_config[row.config].append(row.cost)
    sums = (ConfigCost(config, jobs, costs.sum_costs(costs_by_config[config])) for config, jobs in job_counts.items())
    return sorted(sums, key=lambda row: (*descending_cost_sort_key(row.cost), row.config))


def compute_job_charges(state: State, rows: Iterable[Job | JobTime], time_range: TimeRange) -> list[JobCharge]:
    return [
        compute_job_charge(state, row, time_range)
        if isinstance(row, Job)
        else compute_charge_of_deleted_jobs(state, row, time_range)
        for row in rows
    ]


def group_charges_by_node(job_charges: Iterable[JobCharge]) -> dict[str, list[JobCharge]]:
    charges_by_node: dict[str, list[JobCharge]] = defaultdict(list)
    for charge in job_charges:
        charges_by_node[charge.node].append(charge)
    return charges_by_node


def sum_charges_by_config_and_node(job_charges: Iterable[JobCharge]) -> list[CostRow]:
    """Return the sum for each config and node, most expensive first."""
    charges_by_key: dict[tuple[str, str], list[JobCharge]] = defaultdict(list)
    for charge in job_charges:
        charges_by_key[charge.config, charge.node].append(charge)
    rows = [
        CostRow(*key, sum(charge.jobs for charge in charges), costs.sum_costs(charge.cost for charge in charges))
        for key, charges in charges_by_key.items()
    ]
    rows.sort(key=lambda row: (*descending_cost_sort_key(row.cost), row.config, row.node))
    return rows
