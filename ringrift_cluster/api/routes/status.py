"""The status page of the cluster, the probes of supervisors, and the table of errors."""

from __future__ import annotations

from fastapi import APIRouter
from msgspec import structs

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import NODE, READ, CurrentCall, CurrentState, Query
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.compat.loops import CONTROLLERS, OLD_LOOPS
from ringrift_cluster.connections.probe import node_answers
from ringrift_cluster.monitoring.alarms import Worries
from ringrift_cluster.protocol.base import View, answer_from
from ringrift_cluster.protocol.problems import TABLE, Problem
from ringrift_cluster.protocol.status import (
    BranchOf,
    Health,
    JobsHealth,
    LoopProgress,
    LoopStatus,
    Managers,
    Probed,
    ProblemKind,
    ProblemKinds,
    Queue,
    Readiness,
    SchedulerHealth,
    Status,
    Subscriptions,
    SyncHealth,
)
from statemachine import queries
from statemachine.alarms import orphans
from statemachine.artifacts.orphans import LEVEL as ORPHANS_LEVEL
from statemachine.errors import Code
from statemachine.queries import Overview
from statemachine.query_results import Alarm, Why
from statemachine.replica import ReplicaStatus
from statemachine.schema.branches import BranchStatus
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import WorkStatus
from statemachine.state import State

probes_router = APIRouter(tags=["probes"], route_class=ApiRoute)


def liveness(services: Services) -> Health:
    """Whether this process works. A missing leader or quorum is no fault of it."""
    now = services.replica.status()
    ages = {name: round(age, 3) for name, age in services.process.loop_ages().items()}
    stall = services.limits.stall_s
    wrong = [f"the {name} loop has not turned for {age:.1f} s" for name, age in ages.items() if age > stall]
    if now.halted is not None:
        wrong.append(f"the replica has stopped: {now.halted}")
    return Health(
        status="failing" if wrong else "ok",
        healthy=not wrong,
        node_id=now.node_id,
        role=now.role,
        leader_id=now.leader_id,
        uptime_seconds=round(services.monotonic_s() - services.process.started_s, 3),
        loops=ages,
        problems=wrong,
        timestamp=services.wall_ms() / 1000,
    )


@probes_router.get("/health", responses={503: {}})
async def health(call: CurrentCall) -> Health:
    """Is the process alive?

    200 or 503. Never depends on a quorum, so a supervisor does not restart nodes for want of a leader.
    """
    found = liveness(call.services)
    call.status = 200 if found.healthy else 503
    return found


@probes_router.get("/probes/{peer_id:any}", dependencies=[NODE])
async def probe(call: CurrentCall, peer_id: str) -> Probed:
    """Does another node answer this one?

    The leader asks so before it takes a silent node for dead. Only a node's own address is dialled.
    """
    seen = await call.services.replica.read(lambda state: state.peers.get(peer_id))
    if seen.value is None or not seen.value.address:
        raise Problem(Code.NOT_FOUND, f"no address of a peer {peer_id!r} is known here")
    http = call.services.links.http
    return Probed(peer_id, http is not None and await node_answers(http, peer_id, seen.value.address))


def readiness(now: ReplicaStatus, closing: bool) -> Readiness:
    """Whether requests should be sent here."""
    if closing:
        return Readiness(False, "this node is leaving")
    if now.halted is not None:
        return Readiness(False, f"the replica has stopped: {now.halted}")
    if now.trouble and not now.ready:
        return Readiness(False, f"this node cannot follow the cluster: {now.trouble}")
    if now.role == "follower" and not now.cluster_id:
        return Readiness(False, "this node has not heard of any voter yet")
    if now.leader_id is None:
        return Readiness(False, "no leader is known; at least a majority of the voters must be up")
    if not now.ready:
        return Readiness(False, f"the log is still being caught up with: {now.applied} of {now.commit} applied")
    return Readiness(True, now.read_only or "")


@probes_router.get("/ready", responses={503: {}})
async def ready(call: CurrentCall) -> Readiness:
    """May it get traffic?

    200, or 503 with the reason.
    """
    found = readiness(call.services.replica.status(), call.services.process.closing())
    call.status = 200 if found.ready else 503
    return found


router = APIRouter(tags=["status"], route_class=ApiRoute)


#: the loop that makes selfplay work
SCHEDULER = "population"


def _healthy(loop: LoopStatus) -> bool:
    return not loop.enabled or not loop.last_error


def _subscriptions(services: Services, now: ReplicaStatus, loops: dict[str, LoopStatus]) -> Subscriptions:
    follows_log = now.halted is None and now.ready and now.leader_id is not None
    flags = {
        "daemon_events": services.agent().healthy,
        "feedback_signals": follows_log,
        "manager_events": follows_log and all(map(_healthy, loops.values())),
    }
    failed = [name for name, healthy in flags.items() if not healthy]
    return Subscriptions(**flags, all_healthy=not failed, critical_failed=failed)


def _old_loops(loops: dict[str, LoopStatus], now: ReplicaStatus) -> dict[str, LoopStatus]:
    """The loops of the former orchestrator: those of today that do their work."""
    shown = {}
    for name, (done_by, does) in OLD_LOOPS.items():
        found = loops.get(done_by, LoopStatus(enabled=False, running=False))
        if done_by in CONTROLLERS and now.role != "leader":
            found = LoopStatus(enabled=True, running=False)
            leader = f" {now.leader_id}; ask it when that ran last" if now.leader_id else ", and there is none"
            done_by = f"{done_by}, on the leader{leader}"
        shown[name] = structs.replace(found, done_by=done_by, does=found.does or does)
    return shown


def compose(services: Services, view: Overview, stalled: Why | None, worries: tuple[Alarm, ...], index: int) -> Status:
    """The page from a counted view and the published values of this node."""
    now = services.replica.status()
    loops = dict(services.process.loops())
    agent = services.agent()
    if "agent" in loops and agent.last_pass_at_ms:
        # The task runs for ever; what ran last is a pass of the agent.
        loops["agent"] = structs.replace(loops["agent"], last_run=agent.last_pass_at_ms / 1000)
    storage = services.files.storage()
    if storage is not None and storage.orphans and view.cluster.feature_level < ORPHANS_LEVEL:
        # Below that level the state has no counts, so a node can report only its own orphans.
        worries = (*worries, orphans.alarm_for(storage.orphans))
    scheduler_healthy = SCHEDULER not in loops or _healthy(loops[SCHEDULER])
    return answer_from(
        Status,
        view.cluster,
        view,
        now,
        services.process,
        is_leader=now.role == "leader",
        leader_address=services.leader_address(),
        alive_peers=view.peers_by_status.get(PeerStatus.ALIVE, 0),
        total_peers=view.peers_total,
        known_peers=view.peers_total,
        uptime_seconds=round(services.monotonic_s() - services.process.started_s, 3),
        selfplay_jobs=view.live_jobs_by_type.get("selfplay", 0),
        training_jobs=view.live_jobs_by_type.get("training", 0),
        jobs=view.live_jobs_by_type,
        work_queue=Queue(sum(view.work_by_status.values()), view.work_by_status, view.work_by_type),
        managers=Managers(
            JobsHealth(agent.healthy, agent.jobs_active, agent.last_pass_at_ms / 1000, agent.not_ready),
            SyncHealth(
                storage is None or not storage.last_error,
                view.artifacts,
                storage.listed_at_ms / 1000 if storage else 0.0,
                storage.last_error if storage else "",
            ),
            SchedulerHealth(scheduler_healthy, len(view.totals)),
        ),
        loops={**loops, **_old_loops(loops, now)},
        event_subscription_status=_subscriptions(services, now, loops),
        voter_quorum_ok=now.leader_id is not None and now.halted is None,
        index=index,
        digest=now.chain,
        lag=max(now.commit - now.applied, 0),
        complaints=services.process.complaints(),
        stalled=stalled,
        alarms=worries,
        branches={
            row.branch: BranchOf(row.spec.parent, row.spec.group, row.status is BranchStatus.RUNNING)
            for row in view.branches
        },
    )


@router.get("/status", dependencies=[READ])
async def page(call: CurrentCall, query: Query[View]) -> Status:
    """The whole cluster on one page.

    Answered from counters that are kept in step with every entry, whatever the size of the tables. Alarms of a cluster
    of hundreds of machines may be some seconds old.
    """

    def ask(state: State) -> tuple[Overview, Worries]:
        return queries.overview(state), call.services.worries.of(state)

    view, (stalled, alarms) = await read_state(call, ask, query)
    return compose(call.services, view, stalled, (*alarms, *call.services.trends()), call.index or 0)


@router.get("/progress", dependencies=[READ])
def progress(state: CurrentState, query: Query[View]) -> LoopProgress:
    """How far the improvement loop is."""
    view = queries.overview(state)
    counts = view.work_by_status
    return LoopProgress(
        totals=view.totals,
        champions=view.champions,
        pending=counts.get(WorkStatus.PENDING, 0),
        running=counts.get(WorkStatus.RUNNING, 0),
        clock_ms=view.cluster.clock_ms,
    )


def _kind(code: str) -> ProblemKind:
    kind = TABLE[code]
    return ProblemKind(str(code), kind.status, kind.title, kind.retry_after_s)


@router.get("/problems", dependencies=[READ])
async def problem_kinds(call: CurrentCall) -> ProblemKinds:
    """Everything that can go wrong.

    The table from error code to status; `type` in a problem document points into it.
    """
    return ProblemKinds([_kind(code) for code in TABLE])


@router.get("/problems/{code}", dependencies=[READ])
async def problem_kind(call: CurrentCall, code: str) -> ProblemKind:
    """One error code."""
    if code not in TABLE:
        raise Problem(Code.NOT_FOUND, f"no error code is called {code!r}; see /problems")
    return _kind(code)
