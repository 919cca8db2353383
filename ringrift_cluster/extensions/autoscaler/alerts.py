"""Alerts about rented machines that are not in the inventory, do not terminate, are held, never join or run no jobs."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence

from executors.text.plurals import format_count
from ringrift_cluster.extensions.autoscaler.awaited_jobs import describe_awaited_jobs
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.artifacts import last_copies
from statemachine.conditions import join_clauses
from statemachine.nodes.rental_use import (
    HOUR_MS,
    compute_recent_cost_cents,
    iter_jobs_that_failed_early,
    time_since_useful_job_ms,
)
from statemachine.nodes.rentals import (
    MAX_TRIAL_MACHINES,
    STEM,
    programs_failing_on_machine_type,
    suspended_machine_types,
    untracked_machines,
)
from statemachine.settings.autoscaling import MachineSize, MachineTypeRecord, Rental, Rentals
from statemachine.state import State

#: Time after which a terminating machine without jobs should be gone. An alert is raised if it still exists.
TERMINATION_TIMEOUT_MS = 3_600_000
#: Time for which a machine may be billed without running a job before an alert is raised.
UNUSED_TIMEOUT_MS = HOUR_MS
#: Time for which a pilot may be held before an alert is raised. A pilot that has failed is cancelled sooner.
HELD_TIMEOUT_MS = 600_000


UNKNOWN_MACHINES = AlertKind(
    "unknown_machines", "The provider lists machines under this cluster's names that are not in the inventory."
)


def _find_untracked_machines(state: State) -> Iterator[AlertCondition]:
    machines = state.machines() if state.rentals.machines else {}
    if names := untracked_machines(state.rentals, machines):
        cents = sum(state.rentals.machines[name].cents for name in names)
        yield AlertCondition(
            UNKNOWN_MACHINES.name,
            f"{format_count(len(names), 'rented machine is', 'rented machines are')} billed but not in the inventory, "
            f"at {cents} cents per hour; {names[0]} will not be terminated",
            "if no other cluster uses it and you need none of its files, "
            f"terminate it with `ringrift-node fleet terminate {names[0]}`",
            count=len(names),
        )


MACHINES_NOT_ENDED = AlertKind(
    "machines_not_ended", "The provider still lists machines whose termination was requested."
)


def _find_overdue_terminations(state: State) -> Iterator[AlertCondition]:
    overdue = []
    for name, rental in state.rentals.machines.items():
        is_terminating = rental.ending_ms and not rental.gone and name in state.machines()
        if not is_terminating or state.index.live_jobs_of(name):
            continue
        waited_ms = state.now_ms - rental.ending_ms
        # A machine that is kept for its files raises `last_copies` instead, and must not be terminated at the provider.
        if waited_ms >= TERMINATION_TIMEOUT_MS and not last_copies.last_copies_on_node(state, name):
            overdue.append((waited_ms, name))
    for waited_ms, name in sorted(overdue, reverse=True):
        yield AlertCondition(
            MACHINES_NOT_ENDED.name,
            f"{name} still exists {waited_ms // 60_000} min after its termination was requested",
            "run `ringrift-node fleet scaling` to see why; terminate such machines at the provider",
            subject=name,
            waited_ms=waited_ms,
        )


MACHINES_WITHOUT_NODE = AlertKind(
    "machines_without_node", "Rented machines of a type did not join the cluster, so the type is suspended."
)


def _find_suspended_machine_types(state: State) -> Iterator[AlertCondition]:
    for machine_type in suspended_machine_types(state.rentals):
        reasons = {
            rental.blocked
            for rental in state.rentals.machines.values()
            if rental.type == machine_type and rental.node == "failed" and rental.blocked
        }
        remedy = (
            "check the startup output of such a machine (it needs Python 3.14 or access to conda-forge, and must be "
            "able to reach the voters)"
        )
        if reasons:
            remedy = f"the batch scheduler did not start them ({', '.join(sorted(reasons))}); fix the cause"
        yield AlertCondition(
            MACHINES_WITHOUT_NODE.name,
            f"the last machines of type {machine_type} never joined the cluster, so no more are rented",
            f"{remedy}, then run `ringrift-node fleet scaling --retry {machine_type}`",
            subject=machine_type,
        )


HELD_PILOTS = AlertKind(
    "held_pilots", "Pilots are held in the queue of a batch scheduler, and need a person to release them."
)


def _find_held_pilots(state: State) -> Iterator[AlertCondition]:
    """Report pilots that wait for a person. The records are not updated in a dry run."""
    held = [
        (state.now_ms - rental.blocked_ms, name, rental.blocked)
        for name, rental in state.rentals.machines.items()
        if rental.blocked and not (rental.gone or rental.ending_ms) and name in state.machines()
    ]
    for waited_ms, name, reason in sorted(held, reverse=True):
        if waited_ms >= HELD_TIMEOUT_MS and state.autoscaling.may_terminate:
            yield AlertCondition(
                HELD_PILOTS.name,
                f"the pilot {name} has been held in the batch scheduler for {waited_ms // 60_000} min ({reason}), "
                "and is not replaced",
                f"have it released, or replace it with `ringrift-node fleet terminate {name}`",
                subject=name,
                waited_ms=waited_ms,
            )


UNSUITABLE_MACHINES = AlertKind(
    "unsuitable_machines", "Rented machines of one type did not run the work for which they were rented."
)


def _find_unsuitable_machine_types(state: State) -> Iterator[AlertCondition]:
    if descriptions := describe_unsuitable_machine_types(state.rentals):
        cents = sum(state.rentals.types[machine_type].wasted_cents for machine_type in descriptions)
        yield AlertCondition(
            UNSUITABLE_MACHINES.name,
            f"rented machines of type {', '.join(descriptions)} do not run the work that the type is offered for, "
            f"so no more are rented for that work; such machines have cost {cents} cents",
            "correct the provider's offer, or fix the machines and run "
            f"`ringrift-node fleet scaling --retry {next(iter(descriptions))}`",
            join_clauses(*descriptions.values()),
            count=len(descriptions),
        )


def describe_unsuitable_machine_types(rentals: Rentals) -> dict[str, str]:
    """Explain, for each machine type that is no longer launched for some work, what its latest machines showed."""
    descriptions = {}
    for machine_type, record in sorted(rentals.types.items()):
        findings = []
        if record.blocked or sum(report.was_too_small for report in record.reports) >= MAX_TRIAL_MACHINES:
            work_type = record.blocked or "the work"
            findings.append(
                f"{machine_type} is too small for {work_type} ({_describe_resources_below_advertised(record)})"
            )
        if programs := programs_failing_on_machine_type(record):
            latest = next(failure for failure in reversed(record.failures) if failure.program == programs[0])
            findings.append(f"{machine_type} did not run {latest.program} ({latest.machine}: {latest.reason})")
        if findings:
            descriptions[machine_type] = "; ".join(findings)
    return descriptions


def _describe_resources_below_advertised(record: MachineTypeRecord) -> str:
    """List the resources of which the latest node reported less than the provider offers."""
    offered = record.offered
    reported = record.reports[-1].size if record.reports else MachineSize()
    amounts = (
        ("GPUs", offered.gpus, reported.gpus, ""),
        ("GPU memory", offered.gpu_memory_bytes >> 20, reported.gpu_memory_bytes >> 20, " MiB"),
        ("RAM", offered.ram_bytes >> 20, reported.ram_bytes >> 20, " MiB"),
        ("CPU slots", offered.cpu_slots, reported.cpu_slots, ""),
    )
    shortfalls = [
        f"{resource}: {promised}{unit} offered, {actual}{unit} reported"
        for resource, promised, actual, unit in amounts
        if actual < promised
    ]
    shortfalls += [f"label {label}: offered, not reported" for label in offered.labels if label not in reported.labels]
    # Providers do not state the disk space, so it is the cause only if everything else matches the offer.
    return "; ".join(shortfalls) or f"free disk space: {reported.disk_bytes >> 20} MiB reported"


IDLE_MACHINES = AlertKind("idle_machines", "Paid rented machines have run no job for an hour.")


def _find_idle_machines(state: State) -> Iterator[AlertCondition]:
    """Report paid machines that have run no job for long. This works even in a dry run."""
    idle = []
    rentals = state.rentals.machines
    last_seen_ms = sorted(rental.billed_ms if rental.gone else state.now_ms for rental in rentals.values())
    for name, rental in rentals.items():
        machine = state.machines().get(name)
        if machine is None or machine.rented is None or rental.gone or not rental.cents or not name.startswith(STEM):
            continue
        waited_ms = time_since_useful_job_ms(state, name, machine.rented, rental)
        if waited_ms >= UNUSED_TIMEOUT_MS and not _is_machine_awaiting_scale_down(
            state, name, rental, waited_ms, last_seen_ms
        ):
            idle.append((waited_ms, name, rental))
    if not idle:
        return
    longest_ms, name, _ = max(idle, key=lambda entry: entry[:2])
    waited_ms = state.cost_clock.compute_age_ms(state.now_ms - longest_ms)
    spent_cents = sum(compute_recent_cost_cents(state, rental, duration_ms) for duration_ms, _, rental in idle)
    hourly_cents = sum(rental.cents for _, _, rental in idle)
    yield AlertCondition(
        IDLE_MACHINES.name,
        f"{format_count(len(idle), 'rented machine has', 'rented machines have')} run no job for up to "
        f"{waited_ms // 60_000} min, which has cost {spent_cents} cents and costs {hourly_cents} cents per hour",
        "run `ringrift-node fleet scaling` to see the autoscaler's decision, or terminate the machine that has been "
        f"unused the longest with `ringrift-node fleet terminate {name}`{describe_awaited_jobs(state, name)}",
        count=len(idle),
        waited_ms=waited_ms,
    )


def _is_machine_awaiting_scale_down(
    state: State, name: str, rental: Rental, waited_ms: int, last_seen_ms: Sequence[int]
) -> bool:
    """Check whether a machine has only run out of work, and is being terminated or is waiting for its turn.

    `last_seen_ms` has the latest time at which each rented machine existed, in ascending order.
    """
    policy, since_ms = state.autoscaling, state.now_ms - waited_ms
    failed_job = next(iter_jobs_that_failed_early(state, name), None)
    has_failed_job = failed_job is not None and failed_job.finished_at_ms > since_ms
    record = state.rentals.types.get(rental.type)
    is_unfit = record is not None and name in record.released
    if rental.node != "joined" or is_unfit or has_failed_job or state.index.live_jobs_of(name):
        return False
    # Machines are terminated one at a time, so a machine may wait for all that have existed since its last job.
    machine_count = len(last_seen_ms) - bisect_right(last_seen_ms, since_ms)
    turn_ms = UNUSED_TIMEOUT_MS + policy.down_pause_ms * machine_count
    return bool(rental.ending_ms) or (policy.may_terminate and waited_ms < turn_ms)


FINDERS = (
    _find_untracked_machines,
    _find_overdue_terminations,
    _find_suspended_machine_types,
    _find_held_pilots,
    _find_unsuitable_machine_types,
    _find_idle_machines,
)
