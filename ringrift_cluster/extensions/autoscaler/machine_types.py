"""Judges each machine type by its latest machines, in the `types` field of the `rentals` setting.

One machine proves nothing about its type, so every conclusion needs `MAX_TRIAL_MACHINES` machines in a row. A type is
then treated as no larger than its nodes reported, and is not launched for programs that those machines did not run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import islice
from operator import attrgetter

from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.costs import DAY_MS
from ringrift_cluster.extensions.autoscaler.demand import JobProgramIdentity, WaitingDemand, can_idle_node_run_work
from ringrift_cluster.extensions.autoscaler.offers import (
    MachineOffer,
    build_hypothetical_node_of_size,
    extract_machine_size,
)
from ringrift_cluster.extensions.autoscaler.trials import (
    RentedMachineAssessment,
    identify_program_of_job,
    list_unproven_machines,
)
from statemachine.nodes.rental_use import iter_jobs_proving_node_works
from statemachine.nodes.rentals import MAX_TRIAL_MACHINES, programs_failing_on_machine_type, reset_machine_type_record
from statemachine.schema.peers import PeerStatus
from statemachine.settings.autoscaling import MachineFailure, MachineReport, MachineSize, MachineTypeRecord
from statemachine.state import State

#: Time after which a machine's failure is forgotten, because its cause may have been an outage.
FAILURE_EXPIRY_MS = DAY_MS
#: Number of a machine's latest jobs that are examined in each poll for programs that other machines did not run.
MAX_EXAMINED_JOBS = 16


def update_machine_type_records(
    state: State,
    previous: Mapping[str, MachineTypeRecord],
    offers: Sequence[MachineOffer],
    trials: Mapping[str, RentedMachineAssessment],
    demands: Sequence[WaitingDemand],
) -> dict[str, MachineTypeRecord]:
    """Return the records with the latest evidence. A type that the provider does not list now keeps its record."""
    records = {name: replace(record, blocked="") for name, record in previous.items()}
    for offer in offers:
        offered = extract_machine_size(offer.facts)
        record = records.get(offer.type, MachineTypeRecord(offered))
        if record.offered != offered:
            record = replace(reset_machine_type_record(record), offered=offered)
        machines = {name: trial for name, trial in trials.items() if trial.type == offer.type}
        for name, trial in machines.items():
            record = _add_assessment_to_type_record(record, name, trial, state.now_ms)
        record = replace(
            record,
            failures=_drop_expired_or_refuted_failures(state, record.failures, machines),
            released=tuple(name for name in record.released if name in state.machines()),
        )
        if record != MachineTypeRecord(offered) or offer.type in records:
            records[offer.type] = replace(
                record, blocked=_find_work_too_big_for_machine_type(state, offer, record, demands)
            )
    return records


def _add_assessment_to_type_record(
    record: MachineTypeRecord, name: str, trial: RentedMachineAssessment, now_ms: int
) -> MachineTypeRecord:
    """Add a machine's size and verdict to its type's record. Adding the same evidence again changes nothing."""
    verdict = trial.verdict
    if not (trial.has_worked or verdict) or trial.launched_ms < record.ignored_before_ms:
        return record
    reports = {report.machine: report for report in record.reports}
    if trial.size is not None:
        was_too_small = verdict is not None and not verdict.programs and not trial.has_worked
        reports.setdefault(name, MachineReport(name, trial.launched_ms, trial.size, was_too_small))
    if verdict is not None and name not in record.released:
        failures = (
            MachineFailure(name, trial.launched_ms, str(program), verdict.reason, now_ms)
            for program in verdict.programs
        )
        record = replace(
            record,
            failures=(*record.failures, *failures),
            released=(*record.released, name),
            wasted_cents=record.wasted_cents + verdict.cents,
        )
    latest = sorted(reports.values(), key=lambda report: (report.launched_ms, report.machine))[-MAX_TRIAL_MACHINES:]
    return replace(record, reports=tuple(latest))


def _drop_expired_or_refuted_failures(
    state: State, failures: Sequence[MachineFailure], machines: Mapping[str, RentedMachineAssessment]
) -> tuple[MachineFailure, ...]:
    """Return the latest failures of each program, except those that have expired or that another machine refutes.

    An older machine refutes nothing, because the image or the setup of new machines may have broken since its launch.
    """
    if not failures:
        return ()
    failed_machines = {failure.machine for failure in failures}
    newest_launch_ms: dict[str, int] = {}
    for name, trial in machines.items():
        if name in failed_machines:
            continue
        for job in islice(iter_jobs_proving_node_works(state, name), MAX_EXAMINED_JOBS):
            program = str(identify_program_of_job(state, job))
            newest_launch_ms[program] = max(newest_launch_ms.get(program, 0), trial.launched_ms)
    current, counts = [], Counter[str]()
    oldest_first = sorted(failures, key=attrgetter("launched_ms", "machine", "program"))
    for failure in reversed(oldest_first):
        is_refuted = newest_launch_ms.get(failure.program, -1) >= failure.launched_ms
        is_expired = state.now_ms - failure.at_ms >= FAILURE_EXPIRY_MS
        if not is_refuted and not is_expired and counts[failure.program] < MAX_TRIAL_MACHINES:
            counts[failure.program] += 1
            current.append(failure)
    return tuple(reversed(current))


def _find_work_too_big_for_machine_type(
    state: State, offer: MachineOffer, record: MachineTypeRecord, demands: Sequence[WaitingDemand]
) -> str:
    """Return a work type that no live node can run, and for which the type is offered but has proved too small."""
    judged_node = cap_offer_at_reported_resources(offer, record).build_hypothetical_idle_node()
    nodes = [peer for peer in state.peers.values() if peer.status is PeerStatus.ALIVE]
    work_types = []
    for demand in demands:
        if not can_idle_node_run_work(state, offer.build_hypothetical_idle_node(), demand.work_type, demand.needs):
            continue
        if not any(
            can_idle_node_run_work(state, node, demand.work_type, demand.needs) for node in (judged_node, *nodes)
        ):
            work_types.append(demand.work_type)
    return min(work_types, default="")


def cap_offer_at_reported_resources(offer: MachineOffer, record: MachineTypeRecord | None) -> MachineOffer:
    """Return an offer with each resource reduced to the most that the latest nodes of the type reported."""
    if record is None or len(record.reports) < MAX_TRIAL_MACHINES:
        return offer
    offered, sizes = record.offered, [report.size for report in record.reports]
    size = MachineSize(
        cpu_slots=min(offered.cpu_slots, max(size.cpu_slots for size in sizes)),
        ram_bytes=min(offered.ram_bytes, max(size.ram_bytes for size in sizes)),
        disk_bytes=min(offered.disk_bytes, max(size.disk_bytes for size in sizes)),
        gpus=min(offered.gpus, max(size.gpus for size in sizes)),
        gpu_memory_bytes=min(offered.gpu_memory_bytes, max(size.gpu_memory_bytes for size in sizes)),
        labels=tuple(label for label in offered.labels if any(label in size.labels for size in sizes)),
    )
    return replace(offer, facts=build_hypothetical_node_of_size(size).facts)


def is_type_suspended_for_program(record: MachineTypeRecord | None, program: JobProgramIdentity) -> bool:
    """Check whether a type is no longer launched for a program."""
    return record is not None and str(program) in programs_failing_on_machine_type(record)


def may_launch_another_unproven_machine(
    state: State,
    machine_type: str,
    record: MachineTypeRecord | None,
    trials: Mapping[str, RentedMachineAssessment],
    starting: int,
    demand: WaitingDemand,
) -> bool:
    """Check whether another machine may be launched for some work, while `starting` machines have yet to join."""
    on_trial = list_unproven_machines(trials, machine_type)
    reports = record.reports if record is not None else ()
    has_failed = record is not None and any(failure.program == str(demand.program) for failure in record.failures)
    was_too_small = bool(reports) and not can_idle_node_run_work(
        state, build_hypothetical_node_of_size(reports[-1].size), demand.work_type, demand.needs
    )
    if has_failed or was_too_small:
        # The machine that failed or was too small has used one of the trials.
        return 1 + len(on_trial) + starting < MAX_TRIAL_MACHINES
    if on_trial and not reports:
        return len(on_trial) + starting < MAX_TRIAL_MACHINES
    # The type has worked, or is still limited by `count_launches_allowed_before_first_join` because
    # none of its nodes has joined.
    return sum(trial.is_doubtful for trial in on_trial) < MAX_TRIAL_MACHINES
