"""Judges each rented machine by what its node does with the work that its type is offered for.

A machine is on trial until it has run a job. A machine is unfit if it runs nothing although such work is waiting,
either because its node cannot accept the work or because all of its jobs fail or hang. A machine whose GPUs stay
out of service is unfit too. Unfit machines are terminated, and `machine_types` draws the conclusions about their types.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.awaited_jobs import has_job_worth_awaiting
from ringrift_cluster.extensions.autoscaler.costs import get_node_join_timeout_ms
from ringrift_cluster.extensions.autoscaler.demand import JobProgramIdentity, WaitingDemand, can_idle_node_run_work
from ringrift_cluster.extensions.autoscaler.offers import (
    MachineOffer,
    build_hypothetical_node_of_size,
    extract_machine_size,
)
from ringrift_cluster.scheduler.shortfalls import find_shortfall
from statemachine.indexes.rented_jobs import MIN_USEFUL_RUN_MS
from statemachine.jobs.outages import find_current_outage
from statemachine.nodes.rental_use import (
    compute_recent_cost_cents,
    find_last_use_ms,
    iter_jobs_that_failed_early,
    list_live_jobs,
    time_since_useful_job_ms,
)
from statemachine.nodes.rentals import STEM
from statemachine.reasons import get_not_ready_code
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import Outage, PeerStatus
from statemachine.schema.work import OPEN_WORK
from statemachine.settings import Autoscaling, Rental, Rentals, Rented
from statemachine.settings.autoscaling import MachineSize
from statemachine.state import State
from statemachine.types import NotReadyCode

#: Time that a new node is given to become able to accept the waiting work.
READY_TIMEOUT_MS = 600_000
#: Failures count against a machine if there were this many in a row, and the latest is this recent.
MIN_FAILED_JOBS, RECENT_FAILURE_MS = 3, 1_800_000
#: Maximum length of a reason, which can quote a job's error.
MAX_REASON_CHARS = 300


class UnfitMachineVerdict(Struct, frozen=True):
    """The finding that a machine did not run the work that its type is offered for."""

    reason: str
    #: The programs that the machine did not run although it is large enough for them.
    programs: tuple[JobProgramIdentity, ...]
    #: The cost of the machine since its last useful job.
    cents: int


class RentedMachineAssessment(Struct, frozen=True):
    """The current assessment of a machine whose node has joined."""

    type: str
    launched_ms: int
    #: The resources that the node reports; None if the node was removed.
    size: MachineSize | None
    has_worked: bool
    #: Whether the machine has yet to work, and is late, has a failed job, or cannot accept the waiting work.
    is_doubtful: bool
    verdict: UnfitMachineVerdict | None


def assess_machines(
    state: State,
    policy: Autoscaling,
    offers: Sequence[MachineOffer],
    demands: Sequence[WaitingDemand],
    rented: Mapping[str, Rented],
    previous: Rentals,
    rentals: Rentals,
) -> dict[str, RentedMachineAssessment]:
    """Assess the machines in `rented`. A machine that is ending is assessed a last time when its record changes."""
    offered_demands = {}
    for offer in offers:
        node = offer.build_hypothetical_idle_node()
        offered_demands[offer.type] = [
            demand for demand in demands if can_idle_node_run_work(state, node, demand.work_type, demand.needs)
        ]
    trials = {}
    for name, terms in rented.items():
        rental, old = rentals.machines.get(name), previous.machines.get(name)
        if rental is None or rental.node != "joined" or not name.startswith(STEM):
            continue
        if old is not None and (old.ending_ms or old.gone):
            continue
        peer = state.peers.get(name)
        is_draining = peer is not None and peer.draining
        # A drained node and the nodes of a paused cluster are not expected to run anything. A silent one may be busy.
        is_excused = state.cluster.paused or is_draining or has_job_worth_awaiting(state, name)
        machine = _RentedMachineAssessor(state, name, terms, rental, offered_demands.get(terms.type, []))
        verdict = None if is_excused else machine.find_unfit_verdict(get_node_join_timeout_ms(policy))
        if machine.has_worked or verdict or not (machine.is_ending or is_draining):
            size = extract_machine_size(peer.facts) if peer is not None else None
            trials[name] = RentedMachineAssessment(
                terms.type, terms.since_ms, size, machine.has_worked, machine.is_suspected_unfit(), verdict
            )
    return trials


def list_unproven_machines(
    trials: Mapping[str, RentedMachineAssessment], machine_type: str
) -> list[RentedMachineAssessment]:
    """Return the machines of a type that have neither worked nor been found unfit."""
    return [
        trial for trial in trials.values() if trial.type == machine_type and not (trial.has_worked or trial.verdict)
    ]


class _RentedMachineAssessor:
    """The evidence about one machine. `demands` is the waiting work that its type is offered for."""

    def __init__(
        self, state: State, name: str, terms: Rented, rental: Rental, demands: Sequence[WaitingDemand]
    ) -> None:
        self._state, self._name, self._rental, self._demands = state, name, rental, demands
        self._peer = state.peers.get(name)
        self._live_jobs = list_live_jobs(state, name)
        self._unused_ms = time_since_useful_job_ms(state, name, terms, rental)
        self._is_running = any(job.actual is Actual.RUNNING for job in self._live_jobs)
        self._has_wasted_job = name in state.index.wasted_jobs
        jobs_have_expired = state.now_ms - max(terms.since_ms, rental.started_ms) > state.retention.work_ms
        self.has_worked = (
            bool(find_last_use_ms(state, name)) or (self._is_running and not self._has_wasted_job) or jobs_have_expired
        )
        self.is_ending = bool(rental.ending_ms or rental.gone)

    def is_suspected_unfit(self) -> bool:
        return not self.has_worked and (
            self._has_wasted_job or self._has_ready_timeout_passed() or any(self._iter_placement_obstacles())
        )

    def find_unfit_verdict(self, timeout_ms: int) -> UnfitMachineVerdict | None:
        """Return the verdict if the machine is unfit, or is ending without having worked although work waits."""
        ends_unused = self.is_ending and not self.has_worked
        is_overdue = self._unused_ms >= timeout_ms
        if not (ends_unused or is_overdue or (not self.has_worked and self._has_ready_timeout_passed())):
            return None
        failed_jobs = self._list_recent_failed_jobs()
        failing_programs = self._select_programs_with_open_work(failed_jobs)
        if failing_programs:
            failing_ms = self._state.now_ms - min(job.granted_at_ms for job in failed_jobs)
            # A job that has just started gets the time to prove itself.
            has_failed_for_long = failing_ms >= timeout_ms + (MIN_USEFUL_RUN_MS if self._is_running else 0)
            if ends_unused or (has_failed_for_long and len(failed_jobs) >= MIN_FAILED_JOBS):
                cause = failed_jobs[0].error or failed_jobs[0].reason
                reason = f"its jobs failed or did not start for {failing_ms // 60_000} min, most recently with: {cause}"
                return self._build_unfit_verdict(reason, failing_programs)
        if self._live_jobs:
            return None
        obstacles = list(self._iter_placement_obstacles())
        if obstacles:
            programs = self._select_programs_fitting_machine([demand for demand, _ in obstacles])
            if failing_programs and not programs:
                # A verdict about the size alone would hide the failing jobs, and the type would be launched for them
                # again.
                return None
            _, first_reason = obstacles[0]
            return self._build_unfit_verdict(first_reason, programs)
        if is_overdue and (outage := self._find_outage_of_all_gpus()):
            return self._build_unfit_verdict(f"its GPUs are out of service: {outage.reason}", ())
        if ends_unused and self._demands:
            return self._build_unfit_verdict(
                "it ended before it had run a job", self._select_programs_fitting_machine(self._demands)
            )
        return None

    def _find_outage_of_all_gpus(self) -> Outage | None:
        """Return an outage if a machine that has worked has had no GPU in service for `READY_TIMEOUT_MS`."""
        peer, now_ms = self._peer, self._state.now_ms
        if peer is None or not self.has_worked:
            return None
        outages = [find_current_outage(peer, gpu.uuid, now_ms) for gpu in peer.facts.gpus]
        is_lasting = all(outage and now_ms - outage.started_at_ms >= READY_TIMEOUT_MS for outage in outages)
        return outages[0] if outages and is_lasting else None

    def _has_ready_timeout_passed(self) -> bool:
        """Check whether the node has had `READY_TIMEOUT_MS` since it joined, or since it became unreachable."""
        peer = self._peer
        if peer is None:
            return True
        since_ms = peer.joined_at_ms if peer.status is PeerStatus.ALIVE else peer.heard_at_ms
        return self._state.now_ms - since_ms >= READY_TIMEOUT_MS

    def _iter_placement_obstacles(self) -> Iterator[tuple[WaitingDemand, str]]:
        """Yield each demand that the node could not accept even if it were idle, with the reason."""
        peer = self._peer
        if peer is None:
            return
        demands = self._demands
        if self.has_worked:
            # A network fault, a restart or a brief failure says nothing against a machine that has worked.
            is_leaving = get_not_ready_code(peer) in (NotReadyCode.STOPPING, NotReadyCode.PREEMPTED)
            if peer.status is not PeerStatus.ALIVE or is_leaving:
                return
            demands = [demand for demand in demands if self._state.now_ms - demand.since_ms >= READY_TIMEOUT_MS]
        # A quarantine ends by itself, and the failures that caused it are judged as such.
        peer = replace(peer, held_until_ms=0)
        for demand in demands:
            required = (demand.program.template, demand.program.version)
            if shortfall := find_shortfall(peer, demand.work_type, demand.needs, (), self._state.limits, required):
                yield demand, shortfall.cause

    def _select_programs_fitting_machine(self, demands: Sequence[WaitingDemand]) -> set[JobProgramIdentity]:
        """Return the programs of the demands for which the machine is large enough."""
        if self._peer is None:
            return {demand.program for demand in demands}
        node = build_hypothetical_node_of_size(extract_machine_size(self._peer.facts))
        return {
            demand.program
            for demand in demands
            if can_idle_node_run_work(self._state, node, demand.work_type, demand.needs)
        }

    def _list_recent_failed_jobs(self) -> list[Job]:
        """Return the jobs that were wasted since the last useful job, latest first, unless the failures have ceased."""
        now_ms = self._state.now_ms
        last_useful_ms = now_ms - self._unused_ms
        failed_jobs = []
        for job in iter_jobs_that_failed_early(self._state, self._name):
            if job.finished_at_ms < last_useful_ms:
                break
            if not _was_held_at_gang_barrier(job):
                failed_jobs.append(job)
        if failed_jobs and now_ms - failed_jobs[0].finished_at_ms >= RECENT_FAILURE_MS:
            return []
        return failed_jobs

    def _select_programs_with_open_work(self, jobs: Sequence[Job]) -> set[JobProgramIdentity]:
        """Return the programs of those jobs whose item is unfinished, or for which other items are waiting."""
        state = self._state
        waiting_programs = {demand.program for demand in self._demands}
        programs = set()
        for job in jobs:
            program = identify_program_of_job(state, job)
            if program in waiting_programs or state.work[job.work].status in OPEN_WORK:
                programs.add(program)
        return programs

    def _build_unfit_verdict(self, reason: str, programs: Collection[JobProgramIdentity]) -> UnfitMachineVerdict:
        return UnfitMachineVerdict(
            reason[:MAX_REASON_CHARS],
            tuple(sorted(programs)),
            compute_recent_cost_cents(self._state, self._rental, self._unused_ms),
        )


def identify_program_of_job(state: State, job: Job) -> JobProgramIdentity:
    return JobProgramIdentity(job.work_type, state.work[job.work].spec.template, job.version or "")


def _was_held_at_gang_barrier(job: Job) -> bool:
    """Check whether a job reached its gang's start barrier and was held there by another member."""
    return bool(job.gang and job.gang.ready and not job.started_at_ms)
