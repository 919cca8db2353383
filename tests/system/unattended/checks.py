"""Judges the record of a run. Each `check_` function yields one sentence per violation."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby, pairwise
from statistics import mean, median
from typing import NamedTuple

from tests.system.real_fleet.fault_figures import ACCOUNT_MINUTES, compare_accounts, format_accounts
from tests.system.real_fleet.figures import Figures, Span, compute_figures
from tests.system.real_fleet.outage_checks import MAX_BILL_ERROR
from tests.system.unattended import event_checks
from tests.system.unattended.record import ConfigSample, Record, Sample, Usage

MIN_KEPT_SHARE = 0.92
#: A lost machine counts towards the budget for five more minutes, so the fleet is not always complete.
MIN_RENTED_SHARE = 0.9
#: The difference in percentage points between an account and the programs' own records.
MAX_ACCOUNT_ERROR = 5
#: Self-play alone is no progress. Generations lengthen as a config matures.
MAX_TIME_WITHOUT_MODEL_S = 1_200
#: A younger node process is still filling its caches and its Raft log.
MIN_NODE_AGE_S = 1_800
#: The amount of each resource that a node may gain per hour, and the amount by which it varies with the node's jobs.
#: Memory grows with the retained work items, events and log entries.
MAX_GROWTH = {"memory_bytes": (45 << 20, 0), "open_files": (0, 10), "threads": (0, 3)}
#: The intervals whose growth is compared. Their median ignores a single step, as from a snapshot or an election.
GROWTH_INTERVAL_S = 180


def _convert_to_minute(record: Record, at_s: float) -> float:
    return (at_s - record.fleet.started_s) / 60


def _list_samples_with_faults(record: Record) -> list[Sample]:
    return [sample for sample in record.samples if record.from_s <= sample.at_s <= record.to_s]


def compute_healthy_figures(record: Record) -> Figures:
    minutes = (_convert_to_minute(record, record.from_s), _convert_to_minute(record, record.to_s))
    return compute_figures(record.fleet, *minutes, only_healthy=True)


def find_longest_generation_s(record: Record) -> dict[str, float]:
    times_s = {config: [record.from_s] for config in record.samples[-1].configs}
    for earlier, later in pairwise(_list_samples_with_faults(record)):
        for config in earlier.configs:
            if later.configs[config].generation > earlier.configs[config].generation:
                times_s[config].append(later.at_s)

    def measure_time_with_quorum_s(span: tuple[float, float]) -> float:
        return span[1] - span[0] - Span(*span).measure_overlap_s(Span(*record.fleet.outage))

    return {
        config: max(map(measure_time_with_quorum_s, pairwise([*times, record.to_s])))
        for config, times in times_s.items()
    }


def check_progress(record: Record) -> Iterator[str]:
    kept_share = compute_healthy_figures(record).sum_shares("kept")
    if kept_share < MIN_KEPT_SHARE:
        yield f"kept programs had {kept_share:.1%} of the healthy workers' time; expected {MIN_KEPT_SHARE:.0%}"
    for config, duration_s in find_longest_generation_s(record).items():
        if duration_s > MAX_TIME_WITHOUT_MODEL_S:
            yield f"{config} trained no model for {duration_s:.0f} s"


def list_remaining_alerts(record: Record) -> list[tuple[str, str]]:
    """The alert about the worker that plays nonsense stays until an operator or the autoscaler removes the worker."""
    is_worker_rented = record.nonsense and record.fleet.rentals[record.nonsense.machine].destroyed_s is None
    return [alert for alert in record.samples[-1].alerts if not (is_worker_rented and alert[0] == "deviating_nodes")]


def check_results(record: Record) -> Iterator[str]:
    earlier_configs: dict[str, ConfigSample] = {}
    for sample in record.samples:
        for name, config in sample.configs.items():
            subject = f"minute {_convert_to_minute(record, sample.at_s):.1f}: {name}"
            earlier = earlier_configs.get(name, config)
            if config.champions[: len(earlier.champions)] != earlier.champions:
                yield f"{subject} has lost champions from its history"
            if config.champions and not config.has_champion_file:
                yield f"{subject} has no intact file of its champion"
            if config.state_trainings != config.state_generation:
                yield f"{subject} has a state of {config.state_trainings} jobs at g{config.state_generation}"
            if config.state_generation < earlier.state_generation:
                yield f"{subject} has returned to the state of g{config.state_generation}"
        earlier_configs |= sample.configs
    if not record.has_loss_curve:
        yield "no training job has delivered a model since the upgrade"
    yield from (f"{job} has no loss curve" for job, has_curve in record.has_loss_curve.items() if not has_curve)


def count_workers(record: Record, at_s: float) -> int:
    rentals = record.fleet.rentals.values()
    return sum(rental.started_s <= at_s and (rental.destroyed_s or at_s + 1) > at_s for rental in rentals)


def compute_mean_workers(record: Record) -> float:
    return mean(count_workers(record, sample.at_s) for sample in _list_samples_with_faults(record))


def count_most_workers(record: Record) -> int:
    return max(count_workers(record, rental.started_s) for rental in record.fleet.rentals.values())


def check_budget(record: Record) -> Iterator[str]:
    if count_most_workers(record) > record.budget_workers:
        yield f"{count_most_workers(record)} workers ran at once, but the budget pays for {record.budget_workers}"
    if compute_mean_workers(record) < MIN_RENTED_SHARE * record.budget_workers:
        yield f"the autoscaler supplied {compute_mean_workers(record):.1f} of {record.budget_workers} workers"


def compute_bill_error(record: Record) -> float:
    """Return the part of the true rent by which the final bill is too high."""
    sample = record.samples[-1]
    return sample.bill_cents / sample.rent_cents - 1


def check_bill(record: Record) -> Iterator[str]:
    error = compute_bill_error(record)
    if abs(error) > MAX_BILL_ERROR:
        yield f"the bill differs from the provider's ledger by {error:+.1%}; expected at most {MAX_BILL_ERROR:.0%}"


def list_account_comparisons(record: Record) -> Iterator[tuple[float, dict[str, tuple[float, float]]]]:
    """Yield the minute and the comparison of each sample whose accounts cover neither the upgrade nor the outage."""
    for sample in record.samples:
        period = Span(sample.at_s - 60 * ACCOUNT_MINUTES, sample.at_s)
        if period.from_s >= record.upgraded_s and not period.measure_overlap_s(Span(*record.fleet.outage)):
            yield _convert_to_minute(record, sample.at_s), compare_accounts(record.fleet, sample.at_s, sample.accounts)


def measure_account_error(comparison: dict[str, tuple[float, float]]) -> float:
    return max(abs(shown - own) for shown, own in comparison.values())


def check_status(record: Record) -> Iterator[str]:
    yield from (f"a command has failed at {error}" for error in record.command_errors)
    for minute, comparison in list_account_comparisons(record):
        if measure_account_error(comparison) > MAX_ACCOUNT_ERROR:
            yield f"minute {minute:.1f}: the accounts differ from the programs' records: {format_accounts(comparison)}"
    for kind, sentence in list_remaining_alerts(record):
        yield f"the alert {kind} remains at the end: {sentence}"


class Growth(NamedTuple):
    """The growth of a resource in the second half of the life of a node process."""

    machine: str
    resource: str
    first_value: float
    last_value: float
    gain_per_hour: float

    def __str__(self) -> str:
        values = f"{self.first_value:,.0f} to {self.last_value:,.0f}, typically {self.gain_per_hour:+,.0f} per hour"
        return f"{self.resource} of {self.machine}: {values}"


def list_growths(record: Record) -> Iterator[Growth]:
    lives: dict[tuple[str, int], list[tuple[float, Usage]]] = defaultdict(list)
    for sample in _list_samples_with_faults(record):
        for usage in sample.usages:
            lives[usage.machine, usage.pid].append((sample.at_s, usage))
    for (machine, _), life in lives.items():
        if life[-1][0] - life[0][0] < MIN_NODE_AGE_S:
            continue
        intervals = groupby(life[len(life) // 2 :], key=lambda entry: entry[0] // GROWTH_INTERVAL_S)
        usages_by_interval = {number: [usage for _, usage in entries] for number, entries in intervals}
        # The loss of the quorum leaves intervals without samples.
        distances = [later - earlier for earlier, later in pairwise(usages_by_interval)]
        for resource in MAX_GROWTH:
            levels = [median(getattr(usage, resource) for usage in usages) for usages in usages_by_interval.values()]
            steps = zip(pairwise(levels), distances, strict=True)
            gain = median((later - earlier) / distance for (earlier, later), distance in steps)
            yield Growth(machine, resource, levels[0], levels[-1], gain * 3600 / GROWTH_INTERVAL_S)


def check_resources(record: Record) -> Iterator[str]:
    for growth in list_growths(record):
        max_gain_per_hour, variation = MAX_GROWTH[growth.resource]
        if growth.gain_per_hour > max_gain_per_hour and growth.last_value - growth.first_value > variation:
            yield f"a resource keeps growing: {growth}"


CHECKS = (check_progress, check_results, check_budget, check_bill, check_status, check_resources, *event_checks.CHECKS)


def find_violations(record: Record) -> list[str]:
    return [violation for check in CHECKS for violation in check(record)]
