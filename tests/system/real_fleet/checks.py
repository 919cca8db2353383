"""The requirements of every run. None of them is a figure that depends on the speed of the host."""

from __future__ import annotations

import re
from collections.abc import Iterator

from tests.system.real_fleet.cases import Case
from tests.system.real_fleet.record import Record

#: Only the loss or the fault of a machine justifies these events.
DISTURBANCES = (
    *("LeaderElected", "PeerSuspected", "PeerDied", "PeerHeld", "PeerAvoided"),
    *("JobReplaced", "JobLost", "JobFailed"),
)
#: A replacement that is younger at the end of the run need not have completed a job.
FIRST_GAMES_WITHIN_S = 420


def count_promotions(record: Record) -> int:
    return sum(1 for model in record.tables["models"].values() if model["generation"] and model["promoted_at_ms"])


def list_missing_results(record: Record, case: Case) -> Iterator[str]:
    jobs = [job for job in record.tables["jobs"].values() if job["actual"] == "succeeded"]
    # A trainer can be busy with training from the start.
    work_types = ("selfplay", "training") if case.workload else ("selfplay",)
    contributors = {job["peer"] for job in jobs if job["work_type"] in work_types}
    for name, rental in record.rentals.items():
        has_had_time = rental.started_s < max(record.started_s, record.ended_s - FIRST_GAMES_WITHIN_S)
        if has_had_time and rental.destroyed_s is None and name not in contributors:
            yield f"{name} has completed no job of the type {' or '.join(work_types)}"
    promotions, expected_promotions = count_promotions(record), case.until_promotions or 1
    if promotions < expected_promotions:
        yield f"{promotions} trained models were promoted; expected {expected_promotions}"
    last_model_ms = max((job["finished_at_ms"] for job in jobs if job["work_type"] == "training"), default=0)
    if case.fault and not (record.victims and record.clock_origin_s + last_model_ms / 1000 > record.fault_s):
        yield "the run has no fault that was followed by a model"


def list_needless_disturbances(record: Record, case: Case) -> Iterator[str]:
    victims = set(record.victims if case.fault and case.fault.is_local else ())
    lost_nodes = victims | {name for name, rental in record.rentals.items() if rental.destroyed_s is not None}
    lost_jobs = {name for name, job in record.tables["jobs"].items() if job["peer"] in lost_nodes}
    has_faulty_voter = not victims <= record.rentals.keys()
    for event in record.list_events(*DISTURBANCES):
        if event["kind"] == "LeaderElected" and has_faulty_voter:
            continue
        if {event["key"], event["detail"].get("job")}.isdisjoint(lost_nodes | lost_jobs):
            yield f"needless event: {event}"
    # A download fills the buffer of a slow link, whose delay then interrupts the worker's replication stream.
    slow_workers = {name for name, rental in record.rentals.items() if rental.has_slow_link}
    for alert in record.alerts:
        excused_nodes = victims | (slow_workers if alert["kind"] in ("not_ready", "lost_time") else set())
        if alert["count"] > 1 or excused_nodes.isdisjoint(re.findall(r"\w+", alert["sentence"])):
            yield f"needless alert: {alert}"
