"""For operators: shut down, hand over leadership, drain, pause, and find jobs whose worker is silent."""

from __future__ import annotations

from functools import partial
from typing import Annotated

from fastapi import APIRouter
from msgspec import Meta

from ringrift_cluster.api.context import ShutdownOrder
from ringrift_cluster.api.dependencies import ADMIN, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.forward import ForwardedResponse, is_other_node, post_to_node
from ringrift_cluster.api.openapi import refuses
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.routes import status as probes
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit, commit_once, record_act
from ringrift_cluster.protocol.admin import (
    AdminHealth,
    Pause,
    RestartOrder,
    SavedRequest,
    Shutdown,
    ShuttingDown,
    StaleJob,
    StaleJobs,
)
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.peers import Drain, Removal, Undrain
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.status import NotReady
from ringrift_cluster.protocol.voters import FeatureLevel, Raise, Transfer, Transferred
from statemachine.artifacts import last_copies
from statemachine.cluster.control import SUPPORTED_FEATURE_LEVEL, nodes_below_level
from statemachine.commands.cluster import PauseCluster, RaiseFeatureLevel
from statemachine.commands.peers import DrainPeer, RemovePeer
from statemachine.errors import Code
from statemachine.indexes.deadlines import lease_end_ms
from statemachine.replica import Consistency
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import PeerStatus
from statemachine.state import State

router = APIRouter(tags=["admin"], route_class=ApiRoute)


@router.get("/admin/health", dependencies=[READ])
async def admin_health(call: CurrentCall) -> AdminHealth:
    """This node's parts, one by one."""
    services = call.services
    now = services.replica.status()
    return AdminHealth(
        health=probes.liveness(services),
        readiness=probes.readiness(now, services.process.closing()),
        replica=now,
        agent=services.agent(),
        loops=dict(services.process.loops()),
        open_streams=services.load.streams,
    )


@router.post("/admin/shutdown", status_code=202, dependencies=[ADMIN], responses=refuses("unreachable"))
async def shutdown(call: CurrentCall, body: Body[Shutdown]) -> ForwardedResponse | ShuttingDown:
    """Stop a node.

    Leadership is handed over first. Jobs are left running for adoption unless `stop_jobs` is set.
    """
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, "/admin/shutdown", body)
    status = call.services.replica.status()
    node, leaves = status.node_id, "hands leadership over and leaves" if status.role == "leader" else "leaves"
    await record_act(call, "shutdown", node)
    call.services.process.shutdown(ShutdownOrder(body.reason or "asked for over HTTP", body.stop_jobs))
    jobs = "its jobs are stopped with their grace" if body.stop_jobs else "its jobs go on and are adopted"
    return ShuttingDown(node, f"this node {leaves}; {jobs}")


@router.post("/admin/restart", status_code=202, dependencies=[ADMIN], responses=refuses("unreachable"))
async def restart(call: CurrentCall, body: Body[RestartOrder]) -> ForwardedResponse | ShuttingDown:
    """Start a node's process anew.

    It leaves in order and becomes a new process in its own place, with the release that is installed then.
    """
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, "/admin/restart", body)
    node = call.services.replica.status().node_id
    await record_act(call, "restart", node)
    call.services.process.shutdown(ShutdownOrder(body.reason or "asked for over HTTP", stop_jobs=False, restart=True))
    return ShuttingDown(node, "this node leaves and begins anew; its jobs go on and are adopted")


@router.post("/admin/election/start", dependencies=[ADMIN])
async def transfer(call: CurrentCall, body: Body[Transfer]) -> Transferred:
    """Hand leadership over.

    A leadership transfer: the leader stops proposing, brings a voter up to date and lets it take over.
    """
    voters = call.services.replica.status().voters
    if body.target is not None and body.target not in voters:
        raise Problem(Code.NOT_FOUND, f"{body.target} is not a voter; {', '.join(voters)} are")
    await record_act(call, "leadership", body.target or "")
    return Transferred(await call.services.replica.transfer_leadership(body.target))


@router.post("/admin/drain", dependencies=[ADMIN])
async def drain(call: CurrentCall, body: Body[Drain]) -> Outcome:
    """Take a node out of placement.

    It gets no new work; what runs goes on, until the deadline when there is one.
    """
    peer = body.node_id or call.services.replica.status().node_id
    deadline_ms = round(body.deadline_seconds * 1000)
    command = DrainPeer(peer=peer, drain=True, reason=body.reason, deadline_ms=deadline_ms)
    return await commit_once(call, command, body.request_id)


@router.post("/admin/undrain", dependencies=[ADMIN])
async def undrain(call: CurrentCall, body: Body[Undrain]) -> Outcome:
    """Put a node back into placement."""
    peer = body.node_id or call.services.replica.status().node_id
    return await commit_once(call, DrainPeer(peer=peer, drain=False, reason=body.reason), body.request_id)


@router.post("/admin/peers/remove", dependencies=[ADMIN])
async def remove(call: CurrentCall, body: Body[Removal]) -> Outcome:
    """Forget a node.

    For nodes that are dead, or drained and silent; jobs they still hold are lost at once. A node that is not dead
    and has the last copy of a file is refused unless `force` is set.
    """
    if not body.force:
        await read_state(call, partial(_protect_last_copies, node=body.node_id), View(consistency=Consistency.FRESH))
    return await commit_once(call, RemovePeer(peer=body.node_id, reason=body.reason), body.request_id)


def _protect_last_copies(state: State, node: str) -> None:
    """Raise Problem if removing a node would lose files that could still be copied."""
    peer = state.peers.get(node)
    if peer is None or peer.status is PeerStatus.DEAD or not (rows := last_copies.on_node(state, node)):
        return
    files = last_copies.describe(last_copies.summarize(state, node, rows), last_copies.MAX_LISTED)
    raise Problem(
        Code.ILLEGAL_TRANSITION,
        f"{node} has the last copy of {files}; with the node running, `ringrift-node drain {node} --monitor` copies "
        f"them; to give them up, stop the node and run `ringrift-node retire {node} --force`",
    )


@router.post("/admin/pause", dependencies=[ADMIN])
async def pause(call: CurrentCall, body: Body[Pause]) -> Outcome:
    """Pause or resume the cluster.

    While it is paused nothing is placed or claimed; reports and reads go on.
    """
    return await commit(call, PauseCluster(paused=body.paused, reason=body.reason))


@router.get("/admin/feature-level", dependencies=[READ])
def feature_level(state: CurrentState, query: Query[View]) -> FeatureLevel:
    """The feature level, and who is not ready for the next."""
    level = state.cluster.feature_level
    behind = [
        NotReady(row.peer, row.status, row.facts.release, row.facts.feature_level)
        for row in nodes_below_level(state, level + 1)
    ]
    return FeatureLevel(level, SUPPORTED_FEATURE_LEVEL, behind)


@router.post("/admin/feature-level", dependencies=[ADMIN])
async def raise_level(call: CurrentCall, body: Body[Raise]) -> Outcome:
    """Let newer commands be used.

    One step at a time, and never down again: nodes of an older release turn read-only at once.

    A level that this node's own release does not support is refused, since it would turn every node read-only.
    """
    present = await read_state(call, lambda state: state.cluster.feature_level)
    if body.level not in (present, present + 1):
        text = f"the feature level is {present}, so the next one is {present + 1}, not {body.level}"
        raise Problem(Code.INVALID, text)
    if body.level > SUPPORTED_FEATURE_LEVEL:
        text = f"this node's release supports level {SUPPORTED_FEATURE_LEVEL}; install one of level {body.level} first"
        raise Problem(Code.INVALID, text)
    return await commit(call, RaiseFeatureLevel(level=body.level))


MAX_STALE = 1_000


class Silence(View, frozen=True, kw_only=True):
    silent_s: Annotated[
        float, Meta(ge=0, le=10**7, description="Only workers of their own that said nothing for so many seconds.")
    ] = 30.0


STALE = (
    "nothing was reset: the item of a silent worker returns to the queue by itself when its lease ends; where you know "
    "that the worker is dead, send the `reset` of its job"
)
NONE_STALE = (
    "no worker that holds an item is silent; POST /admin/jobs/reset-stale?silent_s=0 lists each item that a worker "
    "of its own holds, with the request that frees it"
)


def _reset(job: Job) -> SavedRequest:
    """What takes a job from a worker that is dead; no attempt is burnt."""
    held: dict[str, str | int] = {"job": job.job, "fence": job.fence}
    if job.actual is Actual.RUNNING:
        return SavedRequest("POST", "/work/fail", {**held, "error_class": "lost", "error": "its worker is dead"})
    return SavedRequest("POST", "/work/release", {**held, "reason": "its worker is dead"})


def stale_jobs(state: State, silent_ms: float) -> list[StaleJob]:
    """The jobs of silent workers, those that have been silent longest first."""
    found = []
    for peer, held in state.index.live_jobs.items():
        row = state.peers.get(peer)
        for name in held:
            job = state.jobs[name]
            left = lease_end_ms(job, state.peers) - state.now_ms
            silent = job.lease_ms - left
            status = row.status if row else "unknown"
            if left <= 0 or (silent >= silent_ms if job.claim else status is not PeerStatus.ALIVE):
                found.append(StaleJob(name, job.work, peer, status, left, silent, _reset(job)))
    return sorted(found, key=lambda job: (-job.silent_ms, job.job))[:MAX_STALE]


@router.post("/admin/jobs/reset-stale", dependencies=[READ])
def reset_stale(state: CurrentState, query: Query[Silence]) -> StaleJobs:
    """What is stuck, and how to free it.

    This changes nothing: leases do it. It lists the jobs of silent workers with the request that frees each now.
    """
    found = stale_jobs(state, 1000 * query.silent_s)
    return StaleJobs(found, STALE if found else NONE_STALE)
