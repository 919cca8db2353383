"""Routes for the cluster status, liveness and readiness probes, and the list of error codes."""

from __future__ import annotations

from msgspec import structs

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import NODE, READ
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.connections.probe import is_node_reachable
from ringrift_cluster.monitoring.alerts.responding_node import find_responding_node_alerts
from ringrift_cluster.monitoring.alerts.summary import AlertSummary
from ringrift_cluster.operations.cluster.status import (
    build_event_subscription_status,
    build_legacy_loop_statuses,
    check_readiness,
    get_training_progress,
    is_background_loop_healthy,
)
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.problems import ERROR_KINDS, Problem
from ringrift_cluster.protocol.status import (
    BranchOf,
    Health,
    JobsHealth,
    Managers,
    Probed,
    ProblemKind,
    ProblemKinds,
    Queue,
    Readiness,
    SchedulerHealth,
    Status,
    StatusQuery,
    SyncHealth,
)
from statemachine import queries
from statemachine.errors import Code
from statemachine.queries import ClusterOverview
from statemachine.query_results import Alarm, Why
from statemachine.schema.branches import BranchStatus
from statemachine.state import State

probes_router = Router("probes")


def check_liveness(services: Services) -> Health:
    """Report whether this process is healthy. A missing leader or quorum does not make it unhealthy."""
    status = services.replica.status()
    ages = {name: round(age, 3) for name, age in services.process.loop_ages().items()}
    stall_limit_s = services.limits.stall_s
    problems = [
        f"the {name} loop has been stalled for {age:.1f} s" for name, age in ages.items() if age > stall_limit_s
    ]
    if status.halted is not None:
        problems.append(f"the replica has stopped: {status.halted}")
    return Health(
        status="failing" if problems else "ok",
        healthy=not problems,
        node_id=status.node_id,
        role=status.role,
        leader_id=status.leader_id,
        uptime_seconds=round(services.monotonic_s() - services.process.started_s, 3),
        loops=ages,
        problems=problems,
        timestamp=services.wall_ms() / 1000,
    )


@probes_router.get("/health", responses={503: {}})
async def serve_liveness_probe(call: RequestContext) -> Health:
    """Check whether the node process is alive.

    The response status is 200 or 503. It does not depend on a quorum, so a process supervisor will not restart nodes
    just because there is no leader.
    """
    report = check_liveness(call.services)
    call.status = 200 if report.healthy else 503
    return report


@probes_router.get("/probes/{peer_id:any}", dependencies=[NODE])
async def probe_node_reachability(call: RequestContext, peer_id: str) -> Probed:
    """Check whether this node can reach another node.

    The leader sends this request before it declares an unresponsive node dead. Only the target node's registered
    address is contacted.
    """
    peer_read = await call.services.replica.read(lambda state: state.peers.get(peer_id))
    if peer_read.value is None or not peer_read.value.address:
        raise Problem(Code.NOT_FOUND, f"this node does not know an address for node {peer_id!r}")
    http = call.services.links.http
    return Probed(peer_id, http is not None and await is_node_reachable(http, peer_id, peer_read.value.address))


@probes_router.get("/ready", responses={503: {}})
async def serve_readiness_probe(call: RequestContext) -> Readiness:
    """Check whether the node is ready to serve requests.

    The response status is 200 if the node is ready, or 503 with the reason if it is not.
    """
    report = check_readiness(call.services.replica.status(), call.services.process.closing())
    call.status = 200 if report.ready else 503
    return report


router = Router("status")


#: Name of the controller that queues self-play work.
SELFPLAY_CONTROLLER = "population"


def build_cluster_status_response(
    services: Services,
    overview: ClusterOverview,
    stalled: Why | None,
    alerts: tuple[Alarm, ...],
    index: int,
    *,
    with_loops: bool = True,
) -> Status:
    """Build the `/status` response from the cluster overview and this node's published status."""
    status = services.replica.status()
    loops = dict(services.process.loops())
    agent = services.agent()
    if "agent" in loops and agent.last_pass_at_ms:
        # The agent task never exits, so report its latest reconciliation pass as the last run.
        loops["agent"] = structs.replace(loops["agent"], last_run=agent.last_pass_at_ms / 1000)
    storage = services.files.read_storage_status()
    scheduler_healthy = SELFPLAY_CONTROLLER not in loops or is_background_loop_healthy(loops[SELFPLAY_CONTROLLER])
    response = build_struct_from_attributes(
        Status,
        overview.cluster,
        overview,
        status,
        services.process,
        is_leader=status.role == "leader",
        leader_address=services.get_leader_http_address(),
        alive_peers=overview.peers_reliable,
        total_peers=overview.peers_total,
        known_peers=overview.peers_total,
        uptime_seconds=round(services.monotonic_s() - services.process.started_s, 3),
        selfplay_jobs=overview.live_jobs_by_type.get("selfplay", 0),
        training_jobs=overview.live_jobs_by_type.get("training", 0),
        jobs=overview.live_jobs_by_type,
        work_queue=Queue(sum(overview.work_by_status.values()), overview.work_by_status, overview.work_by_type),
        managers=Managers(
            JobsHealth(agent.healthy, agent.jobs_active, agent.last_pass_at_ms / 1000, agent.not_ready),
            SyncHealth(
                storage is None or not storage.last_error,
                overview.artifacts,
                storage.listed_at_ms / 1000 if storage else 0.0,
                storage.last_error if storage else "",
            ),
            SchedulerHealth(scheduler_healthy, len(overview.totals)),
        ),
        loops={**loops, **build_legacy_loop_statuses(loops, status)} if with_loops else {},
        event_subscription_status=build_event_subscription_status(agent, status, loops),
        voter_quorum_ok=status.leader_id is not None and status.halted is None,
        index=index,
        digest=status.chain,
        lag=max(status.commit - status.applied, 0),
        complaints=services.process.collect_warnings(),
        stalled=stalled,
        alarms=alerts,
        lists_all_alerts=True,
        clock_gaps=services.read_clock().gaps,
        branches={
            row.branch: BranchOf(row.spec.parent, row.spec.group, row.status is BranchStatus.RUNNING)
            for row in overview.branches
        },
    )
    return structs.replace(response, alarms=(*find_responding_node_alerts(response), *alerts))


@router.get("/status", dependencies=[READ])
async def get_cluster_status(call: RequestContext, query: StatusQuery) -> Status:
    """Get an overview of the whole cluster.

    The cost of the request does not depend on the size of the cluster state. In a cluster with hundreds of machines,
    alerts may be a few seconds old.
    """

    def read_overview_and_alerts(state: State) -> tuple[ClusterOverview, AlertSummary]:
        return queries.cluster_overview(state), call.services.summarize_alerts(state)

    view, (stalled, alerts) = await read_state(call, read_overview_and_alerts, query)
    return build_cluster_status_response(call.services, view, stalled, alerts, call.index or 0, with_loops=query.loops)


router.add_reads({"/progress": get_training_progress})


def _describe_error_code(code: str) -> ProblemKind:
    kind = ERROR_KINDS[code]
    return ProblemKind(str(code), kind.status, kind.title, kind.retry_after_s)


@router.get("/problems", dependencies=[READ])
async def list_error_codes(call: RequestContext) -> ProblemKinds:
    """List all error codes.

    Each entry maps an error code to its HTTP status. The `type` field of a problem document links to the corresponding
    entry.
    """
    return ProblemKinds([_describe_error_code(code) for code in ERROR_KINDS])


@router.get("/problems/{code}", dependencies=[READ])
async def get_error_code(call: RequestContext, code: str) -> ProblemKind:
    """Get the description of an error code."""
    if code not in ERROR_KINDS:
        raise Problem(Code.NOT_FOUND, f"unknown error code {code!r}; GET /problems lists all codes")
    return _describe_error_code(code)
