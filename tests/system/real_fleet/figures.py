"""Divides the workers' time. The programs' own records give the time in programs, and the job rows explain the rest."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from tests.system.real_fleet.record import ProgramRun, Record

#: The figures of a new run are reported separately for this time.
START_MINUTES = 10
#: `kept` and `discarded` are the time in programs.
ACCOUNTS = ("kept", "discarded", "inputs", "outputs", "no job")


class Span(NamedTuple):
    from_s: float
    to_s: float

    def intersect(self, other: Span) -> Span:
        return Span(max(self.from_s, other.from_s), min(self.to_s, other.to_s))

    def measure_overlap_s(self, other: Span) -> float:
        overlap = self.intersect(other)
        return max(overlap.to_s - overlap.from_s, 0.0)


def merge_spans(spans: Iterable[tuple[float, float]]) -> list[Span]:
    """Return disjoint spans that cover the same time."""
    merged: list[Span] = []
    for from_s, to_s in sorted(spans):
        if merged and from_s <= merged[-1].to_s:
            merged[-1] = Span(merged[-1].from_s, max(merged[-1].to_s, to_s))
        else:
            merged.append(Span(from_s, to_s))
    return merged


class Figures(NamedTuple):
    #: The part of the workers' time, by account and stage.
    shares: dict[tuple[str, str], float]
    games_per_hour: float

    def sum_shares(self, *accounts: str) -> float:
        return sum(share for (account, _), share in self.shares.items() if account in accounts)


def compute_figures(record: Record, from_minute: float, to_minute: float, *, only_healthy: bool = False) -> Figures:
    """Return the figures of a period. A program that crosses an end of the period counts in proportion.

    With `only_healthy`, the time in which a worker has a fault does not count, and neither does an outage.
    """
    period = Span(record.started_s + 60 * from_minute, min(record.started_s + 60 * to_minute, record.ended_s))

    def measure_counted_s(machine: str, span: Span) -> float:
        outages = [*record.rentals[machine].outages, record.outage] if only_healthy else []
        faulty_s = sum(period.intersect(span).measure_overlap_s(outage) for outage in merge_spans(outages))
        return period.measure_overlap_s(span) - faulty_s

    paid_s = sum(measure_counted_s(name, _get_rental_span(record, name)) for name in record.rentals)
    runs_by_job = defaultdict(list)
    for run in record.programs:
        runs_by_job[run.job].append(run)
    shares: dict[tuple[str, str], float] = defaultdict(float)
    games = 0.0
    for name, job in record.tables["jobs"].items():
        for account, span in _divide_job(record, job, runs_by_job[name]):
            seconds = measure_counted_s(job["peer"], span)
            shares[account, job["work_type"]] += seconds / paid_s
            if account == "kept" and seconds:
                run = runs_by_job[name][-1]
                games += run.games * seconds / max(span.to_s - span.from_s, run.planned_s)
    shares["no job", ""] = 1 - sum(shares.values())
    return Figures(dict(shares), games * 3600 / (period.to_s - period.from_s))


def _get_rental_span(record: Record, name: str) -> Span:
    rental = record.rentals[name]
    return Span(rental.started_s, rental.destroyed_s or record.ended_s)


def _divide_job(record: Record, job: dict[str, Any], runs: list[ProgramRun]) -> Iterator[tuple[str, Span]]:
    position_s = record.clock_origin_s + job["granted_at_ms"] / 1000
    end_s = _get_rental_span(record, job["peer"]).to_s
    if job["finished_at_ms"]:
        end_s = min(end_s, record.clock_origin_s + job["finished_at_ms"] / 1000)
    for run in runs:
        yield "inputs", Span(position_s, run.started_s)
        position_s = run.ended_s or end_s
        is_kept = run is runs[-1] and _is_result_kept(record, job)
        yield "kept" if is_kept else "discarded", Span(run.started_s, position_s)
    # The cluster never learns when the program of a lost job has exited, and counts the whole job as discarded.
    last_account = "discarded" if job["actual"] == "lost" else "outputs"
    yield last_account if runs else "inputs", Span(position_s, end_s)


def _is_result_kept(record: Record, job: dict[str, Any]) -> bool:
    """A job that still runs at the end counts as kept if its machine exists and the cluster wants its result."""
    if not job["finished_at_ms"]:
        return job["desired"] == "run" and record.rentals[job["peer"]].destroyed_s is None
    item = record.tables["work"][job["work"]]
    return item["status"] == "completed" and item["job"] == job["job"]


def format_figures(figures: Figures) -> str:
    lines = [f"{figures.sum_shares('kept', 'discarded'):.1%} in programs, {figures.games_per_hour:,.0f} games per hour"]
    for account in ACCOUNTS:
        stages = [
            f"{stage} {share:.1%}"
            for (name, stage), share in sorted(figures.shares.items())
            if name == account and stage and share >= 0.0005
        ]
        lines.append(f"    {account:10}{figures.sum_shares(account):7.1%}  {', '.join(stages)}".rstrip())
    return "\n".join(lines)
