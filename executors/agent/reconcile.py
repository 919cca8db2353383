"""Plans the actions that reconcile local jobs with the cluster's assignments. Only `JobStartLimiter` has state.

    desired state    local phase      action
    run              absent           start the job if there is capacity, otherwise wait
    run, "running"   absent           report the job as lost, because none of its processes survived
    run              preparing        none
    run              running          stop the job if it has exceeded its timeout
    run              waiting          restart the job when it is due and there is capacity; report its failure if it
                                      can no longer restart on this node
    stop             absent           release the job back to the cluster
    stop             preparing        cancel the preparation and release the job
    stop             running          stop the job gracefully
    stop             waiting          report the job's failure
    any              stopping         kill the job if it is well past its grace period
    any              ended, reported  none
    not assigned     any              kill and discard the job without publishing its files; a job that the cluster
                                      does not know gets its grace period first
    any              just signalled   none

Taking no action is always safe, because the next reconciliation pass handles any remaining work.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from executors.agent.resources import NodeResources
from executors.agent.runtime_state import AgentRuntimeState
from executors.results.stopped_matches import shorten_retry_after_timeout
from statemachine import queries
from statemachine.queries import Assignment
from statemachine.replica import STALE_VIEW_MS
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.settings import Timing
from statemachine.state import State
from statemachine.types import PeerFacts

#: Extra time that a shim has to stop its job after the deadline, before the agent kills both.
OVERDUE_S = 5.0
#: A node gets no new jobs if its view of the cluster is older than both this limit and three heartbeat intervals.
STALE_VIEW_S = 10.0
STALE_VIEW = "the node's view of the cluster state is out of date"
#: Maximum length of the `not_ready` reason in a node's facts.
MAX_REASON_CHARS = 256


class LocalJobPhase(StrEnum):
    """The lifecycle phase of a job on this machine."""

    #: Inputs are being fetched, and no process is running yet.
    PREPARING = "preparing"
    #: The job's shim is running.
    RUNNING = "running"
    #: The shim has been asked to stop the job process.
    STOPPING = "stopping"
    #: The job process failed and is waiting to be restarted.
    WAITING = "waiting"
    #: The job process has exited. Its outputs are being stored and its result is being reported.
    ENDED = "ended"
    #: The cluster has acknowledged the result, and the job's files are deleted. The job is kept until the local cluster
    #: state shows it as finished.
    REPORTED = "reported"


class ActionKind(StrEnum):
    START = "start"
    #: Restart a failed job process.
    RESTART = "restart"
    #: Report the failure instead of restarting the job process.
    GIVE_UP = "give_up"
    STOP = "stop"
    KILL = "kill"
    #: Return a job that never started to the cluster.
    RELEASE = "release"
    #: Report a job as failed because it has no process on this machine.
    LOST = "lost"
    FORGET = "forget"


@dataclass(frozen=True, slots=True)
class LocalJob:
    """The local state of a job on this machine."""

    job: str
    fence: int
    work: str
    phase: LocalJobPhase
    started_at_s: float = 0.0
    #: Deadline by which the job must have stopped.
    stop_by_s: float = 0.0
    gpus: tuple[str, ...] = ()
    #: Time of the last request to terminate the job, so that the request is not repeated in every pass.
    ordered_at_s: float = 0.0
    #: Time at which a waiting job may restart, and time at which its lease expires.
    due_s: float = 0.0
    lease_ends_s: float = 0.0
    #: Whether the program has succeeded, and the job waits for the copies of its outputs.
    is_uploading: bool = False
    #: Whether the runner already knows that the job is no longer assigned to this node.
    is_disowned: bool = False


@dataclass(frozen=True, slots=True)
class StartCapacity:
    """Limits on the jobs that may start on this machine in one reconciliation pass."""

    processes: int = 1_000_000
    #: Number of process starts that the rate limit allows in this pass.
    starts: int = 1_000_000
    #: Reason why job starts are temporarily paused, or empty.
    pause_reason: str = ""
    #: Reason why new jobs are released back to the cluster, or empty.
    refusal_reason: str = ""
    #: GPUs on which a finished job's memory has not been freed yet.
    unsettled_gpus: frozenset[str] = frozenset()
    #: Number of new jobs that may start in this pass, regardless of how many are already running.
    new_jobs: int = 1_000_000
    #: Reason why failed jobs must not restart on this node, or empty.
    no_restart_reason: str = ""
    #: GPUs that accept no new jobs.
    closed_gpus: frozenset[str] = frozenset()
    #: GPUs in exclusive compute mode. The cluster may assign several jobs to such a GPU before it learns the mode.
    single_process_gpus: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class JobAction:
    kind: ActionKind
    job: str
    fence: int
    reason: str


def plan_job_actions(
    desired: Sequence[Job], actual: Sequence[LocalJob], now: float, capacity: StartCapacity
) -> list[JobAction]:
    """Return the actions to perform, in order: stops, then restarts, then starts from the oldest assignment.

    `now` must use the same clock as `started_at_s`.
    """
    assigned = {(job.job, job.fence): job for job in desired}
    local = {(job.job, job.fence): job for job in actual}
    actions: list[JobAction] = []
    for key, job in local.items():
        actions += _plan_actions_for_local_job(job, assigned.get(key), now)
    unfinished = [job for job in actual if job.phase not in (LocalJobPhase.ENDED, LocalJobPhase.REPORTED)]
    # The cluster may let jobs share a GPU, but a job that is finishing must free the GPU before another job starts.
    # An upload can outlast another job's time to start, and the cluster still reserves the uploading job's share.
    busy_gpus = set(capacity.unsettled_gpus)
    for key, job in local.items():
        is_finishing = job.phase in (LocalJobPhase.STOPPING, LocalJobPhase.ENDED, LocalJobPhase.REPORTED)
        if key not in assigned or (is_finishing and not job.is_uploading):
            busy_gpus.update(job.gpus)
    starts_left = 0 if capacity.pause_reason else capacity.starts
    waiting_jobs = [job for job in actual if job.phase is LocalJobPhase.WAITING]
    for job in sorted(waiting_jobs, key=lambda job: job.due_s):
        key = job.job, job.fence
        if reason := _find_reason_against_restart(job, assigned.get(key), now, capacity):
            actions.append(JobAction(ActionKind.GIVE_UP, *key, reason))
        elif key in assigned and now >= job.due_s and starts_left > 0 and not busy_gpus & set(job.gpus):
            actions.append(
                JobAction(ActionKind.RESTART, *key, "the job process failed and the restart delay has elapsed")
            )
            starts_left -= 1
    free_slots = min(capacity.processes - len(unfinished), capacity.new_jobs)
    # The jobs of an item share its checkpoint directory, which a job may pack or delete after its process ends.
    active_work_ids = {job.work for job in actual if job.phase is not LocalJobPhase.REPORTED}
    for job in unfinished:
        busy_gpus |= capacity.single_process_gpus.intersection(job.gpus)
    new_jobs = [job for key, job in assigned.items() if key not in local]
    for new_job in sorted(new_jobs, key=lambda job: job.fence):
        key = new_job.job, new_job.fence
        should_stop = new_job.desired is Desired.STOP
        if new_job.actual is Actual.RUNNING:
            reason = (
                "stop requested, but no job process exists on this node"
                if should_stop
                else "no job process survived on this node"
            )
            actions.append(JobAction(ActionKind.LOST, *key, reason))
        elif should_stop:
            actions.append(
                JobAction(ActionKind.RELEASE, *key, new_job.reason or "stop requested before the job started")
            )
        elif capacity.refusal_reason:
            actions.append(JobAction(ActionKind.RELEASE, *key, capacity.refusal_reason))
        elif blocked_gpus := capacity.closed_gpus & capacity.unsettled_gpus & set(new_job.gpus):
            # The wait for this GPU may be long, and another GPU may be free.
            actions.append(JobAction(ActionKind.RELEASE, *key, f"GPU {min(blocked_gpus)} accepts no new jobs"))
        elif (
            free_slots > 0
            and starts_left > 0
            and new_job.work not in active_work_ids
            and not busy_gpus & set(new_job.gpus)
        ):
            actions.append(JobAction(ActionKind.START, *key, "assigned to this node"))
            active_work_ids.add(new_job.work)
            busy_gpus |= capacity.single_process_gpus.intersection(new_job.gpus)
            free_slots, starts_left = free_slots - 1, starts_left - 1
    return actions


def _plan_actions_for_local_job(local: LocalJob, assigned: Job | None, now: float) -> list[JobAction]:
    def plan_action(kind: ActionKind, reason: str) -> list[JobAction]:
        return [JobAction(kind, local.job, local.fence, reason)]

    may_signal = not local.ordered_at_s or now > local.ordered_at_s + OVERDUE_S
    if assigned is None:
        is_in_grace_period = local.is_disowned and not local.ordered_at_s and now <= local.stop_by_s + OVERDUE_S
        if local.phase in (LocalJobPhase.RUNNING, LocalJobPhase.STOPPING) and may_signal and not is_in_grace_period:
            return plan_action(ActionKind.KILL, "the job is no longer assigned to this node under this fencing token")
        if (
            local.phase in (LocalJobPhase.PREPARING, LocalJobPhase.WAITING, LocalJobPhase.ENDED)
            and not local.ordered_at_s
        ):
            return plan_action(ActionKind.FORGET, "the job is no longer assigned to this node under this fencing token")
        return []
    if local.phase is LocalJobPhase.STOPPING and now > local.stop_by_s + OVERDUE_S and may_signal:
        return plan_action(ActionKind.KILL, "the job did not stop within its grace period")
    should_stop = assigned.desired is Desired.STOP
    if should_stop and local.phase is LocalJobPhase.PREPARING and not local.ordered_at_s:
        return plan_action(ActionKind.RELEASE, assigned.reason or "stop requested before the job started")
    if should_stop and local.phase is LocalJobPhase.RUNNING:
        return plan_action(ActionKind.STOP, assigned.reason or "stop requested")
    timeout_s = assigned.timeout_ms / 1000
    if local.phase is LocalJobPhase.RUNNING and timeout_s and now - local.started_at_s >= timeout_s:
        return plan_action(ActionKind.STOP, f"the job reached its timeout of {timeout_s:g} s")
    return []


def _find_reason_against_restart(local: LocalJob, assigned: Job | None, now: float, capacity: StartCapacity) -> str:
    """Return why a waiting job must not restart. Return "" if it may restart or is no longer assigned to this node."""
    if assigned is None:
        return ""
    if assigned.desired is Desired.STOP:
        return assigned.reason or "stop requested"
    timeout_s = assigned.timeout_ms / 1000
    if timeout_s and now - local.started_at_s >= timeout_s:
        return f"the job reached its timeout of {timeout_s:g} s"
    if now >= local.lease_ends_s:
        return "the job's lease has expired"
    if closed_gpus := capacity.closed_gpus & set(local.gpus):
        return f"GPU {min(closed_gpus)} accepts no new jobs"
    return capacity.refusal_reason or capacity.no_restart_reason


@dataclass(frozen=True, slots=True)
class AgentClusterView:
    """The cluster state that the agent reads in each pass. `incarnation` is None if the node is not registered."""

    incarnation: int | None
    timing: Timing
    assignments: tuple[Assignment, ...]
    #: Reason why this node currently receives no new jobs, or empty.
    closed_reason: str = ""
    #: UUIDs of this node's drained GPUs.
    drained_gpus: frozenset[str] = frozenset()
    #: Whether the cluster has lost jobs of this node, which the next heartbeat takes up again.
    has_awaited_jobs: bool = False


def build_agent_cluster_view(state: State, peer: str) -> AgentClusterView:
    """Return a node's view of the cluster state. This query blocks log application, so it must be short and pure."""
    node = state.peers.get(peer)
    if node is None:
        return AgentClusterView(None, state.timing, ())
    drained = frozenset(drain.gpu for drain in node.gpu_drains)
    assignments = tuple(map(shorten_retry_after_timeout, queries.node_job_assignments(state, peer)))
    closed_reason = "this node is quarantined" if node.held_until_ms else ""
    if node.draining:
        closed_reason = "this node is drained"
    return AgentClusterView(
        node.incarnation, state.timing, assignments, closed_reason, drained, peer in state.index.awaited_jobs
    )


class JobStartLimiter:
    """Limits job starts on this machine by the age of its cluster view, the start rate and the number of processes."""

    def __init__(self, resources: NodeResources, runtime: AgentRuntimeState) -> None:
        self.leaving = False
        #: The description of a stale view that the agent has last put into the node's facts, or empty.
        self.reported_view_reason = ""
        self._resources = resources
        self._runtime = runtime
        self._allowance = resources.options.starts_per_s
        self._allowed_at_s = 0.0
        self._seen_s = 0.0

    def record_cluster_view_refresh(self) -> None:
        """Record that a reconciliation pass has just read this node's assignments."""
        self._seen_s = self._resources.clock.boot_s()

    def record_job_start(self) -> None:
        self._allowance -= 1

    def describe_stale_cluster_view(self) -> str:
        """Return why this node would not see new assignments and so should receive none, or an empty string."""
        resources = self._resources
        limit_s = max(STALE_VIEW_S, 3 * self._runtime.timing.heartbeat_ms / 1000)
        if resources.clock.boot_s() - self._seen_s > limit_s:
            return STALE_VIEW
        return resources.replica.status().unschedulable_reason[:MAX_REASON_CHARS]

    def compute_start_capacity(
        self, facts: PeerFacts, unsettled: frozenset[str], single_process_gpus: frozenset[str], view: AgentClusterView
    ) -> StartCapacity:
        """Return the start limits for one pass. `unsettled` lists the GPUs whose memory has not been freed yet."""
        resources, options, now = self._resources, self._resources.options, self._resources.clock.boot_s()
        rate = options.starts_per_s
        self._allowance = min(self._allowance + (now - self._allowed_at_s) * rate, max(rate, 1.0))
        self._allowed_at_s = now
        max_processes = options.max_processes or max(32, 2 * (facts.cpu_slots + len(facts.gpus)))
        wait_reason = ""
        if self.leaving:
            wait_reason = "the node is stopping"
        elif now - self._runtime.last_heartbeat_s > 2 * self._runtime.timing.heartbeat_ms / 1000:
            wait_reason = "no heartbeat has been acknowledged recently"
        replica = resources.replica.status()
        if replica.contact_age_ms > STALE_VIEW_MS and not (replica.halted or replica.read_only):
            # A returning node gets jobs before its replica has caught up. Releasing them would suspend the node.
            wait_reason, view_reason = replica.unschedulable_reason, ""
        else:
            view_reason = self.describe_stale_cluster_view()
        # The facts are several seconds old, so the current view overrides them.
        reported_reason = "" if facts.not_ready == self.reported_view_reason else facts.not_ready
        return StartCapacity(
            processes=max_processes,
            starts=int(self._allowance),
            new_jobs=resources.driver.count_free_job_slots(),
            pause_reason=wait_reason,
            refusal_reason=reported_reason or view_reason,
            unsettled_gpus=unsettled,
            no_restart_reason=view.closed_reason,
            closed_gpus=view.drained_gpus | {gpu.uuid for gpu in facts.gpus if gpu.fault},
            single_process_gpus=single_process_gpus,
        )
