"""Routes for Raft membership. The leader adds or removes one voter at a time; other nodes relay such requests."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from functools import partial
from typing import Annotated

import httpx
import msgspec
from msgspec import Meta, Struct, structs

from executors.types import TARGET_HEADER
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, NODE, READ
from ringrift_cluster.api.leader_relay import serve_on_leader
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import REQUEST_ID, record_audit_event
from ringrift_cluster.config.members import build_voter_count_warning, voter_urls_from_state
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.problems import Problem, decode_problem_document
from ringrift_cluster.protocol.voters import (
    Learner,
    LearnFor,
    VoterChange,
    VoterList,
    VoterRow,
    VotersChanged,
    split_address,
)
from ringrift_cluster.security.signatures import ReceiverHasNoToken
from statemachine.errors import UNDECODABLE, Code
from statemachine.replica import (
    NEVER_MS,
    ReplicaStatus,
    VoterConfiguration,
    VoterState,
    explain_no_leader,
)
from statemachine.schema.peers import PeerStatus
from statemachine.types import VoterInfo

log = logging.getLogger("ringrift.voters")

router = Router("voters")

#: Time that one request waits for a new voter to catch up. The request can be retried after a timeout.
CATCH_UP_TIMEOUT_S = 20.0


class VoterListQuery(Struct, frozen=True, forbid_unknown_fields=True):
    local: Annotated[bool, Meta(description="Report only this node's view, without asking the other voters.")] = False


@router.get("/raft/voters", dependencies=[READ])
async def list_voters(call: RequestContext, query: VoterListQuery) -> VoterList:
    """List the voters.

    Every node returns the leader's view. If there is no leader, the list is assembled from the reports of the reachable
    voters.
    """
    services, replica = call.services, call.services.replica
    status = replica.status()
    if status.role == "leader" or query.local:
        return await build_local_voter_list(call)
    if leader_view := await _fetch_view_of_leader(call, status.leader_id, services.get_leader_http_address()):
        return leader_view
    voter_statuses = await query_voter_statuses(call)
    # This node may be partitioned from a leader that other voters can still reach.
    leader_id = next((name for name, voter_status in voter_statuses.items() if voter_status.role == "leader"), "")
    if leader_view := await _fetch_view_of_leader(call, leader_id, services.get_voter_http_address(leader_id)):
        return leader_view
    voter_list = _build_voter_list(
        call,
        {voter: _infer_voter_state_without_leader(voter, voter_statuses, status.commit) for voter in status.voters},
    )
    return structs.replace(
        voter_list,
        leader_id=None,
        note=f"no leader: {explain_no_leader(status.voters, find_reachable_voters(voter_statuses))}",
    )


@router.post("/admin/voters/add", dependencies=[ADMIN], responses=declare_error_codes("change_refused", "unreachable"))
async def add_voter(call: RequestContext, body: VoterChange) -> VotersChanged:
    """Promote a follower to a voter.

    The follower creates a Raft log and catches up over its Raft port. It counts toward the quorum once it has caught
    up. For an existing voter that has moved, this request updates its addresses. Retries with the same request ID take
    effect only once.
    """
    return await serve_on_leader(call, partial(_add_voter_as_leader, call, body), VotersChanged, body)


async def _add_voter_as_leader(call: RequestContext, body: VoterChange) -> VotersChanged:
    replica = call.services.replica
    peer = (await replica.read(lambda state: state.peers.get(body.node_id))).value
    if peer is None:
        raise Problem(Code.NOT_FOUND, f"no node {body.node_id!r} is known; start it as a follower first")
    if peer.status is not PeerStatus.ALIVE:
        raise Problem("change_refused", f"{body.node_id} is {peer.status}, not alive; start it first")
    await record_audit_event(call, "voters.add", body.node_id)
    learner = await ask_node_to_start_raft_learner(call, body.node_id, peer.address)
    for other in (await replica.read(lambda state: state.voters.voters)).value:
        if other.node != body.node_id and (other.raft, other.url) == (learner.raft, learner.url):
            raise Problem(
                "change_refused",
                f"the leader reaches voter {other.node} instead of {body.node_id} at {peer.address}; restart "
                f"{body.node_id} with --bind and --advertise set to an address that the voters can reach",
            )
    voter = VoterInfo(body.node_id, learner.raft, learner.url, learner.log_id)
    return _build_voter_change_response(
        await replica.add_voter(voter, request=_get_request_id(call, body), timeout_s=CATCH_UP_TIMEOUT_S)
    )


@router.post("/admin/voters/remove", dependencies=[ADMIN], responses=declare_error_codes("change_refused"))
async def remove_voter(call: RequestContext, body: VoterChange) -> VotersChanged:
    """Demote a voter to a follower.

    If the voter is the leader, it transfers leadership first. The node keeps running as a follower, and its Raft log is
    moved aside.
    """
    return await serve_on_leader(call, partial(_remove_voter_as_leader, call, body), VotersChanged, body)


async def _remove_voter_as_leader(call: RequestContext, body: VoterChange) -> VotersChanged:
    replica = call.services.replica
    await record_audit_event(call, "voters.remove", body.node_id)
    return _build_voter_change_response(await replica.remove_voter(body.node_id, request=_get_request_id(call, body)))


@router.post("/raft/learn", dependencies=[NODE], responses=declare_error_codes("change_refused"))
async def start_raft_learner(call: RequestContext, body: LearnFor) -> Learner:
    """Create a Raft log on this node so that it can become a voter.

    The leader sends this request to the node that it is adding. The request does not itself change the cluster's
    membership.
    """
    services, caller = call.services, call.caller
    if caller.peer and caller.peer not in services.replica.status().voters:
        raise Problem("forbidden", f"{caller.peer} is not a voter; only the leader can ask a node to create a Raft log")
    own_cluster_id = services.replica.status().cluster_id
    if own_cluster_id != body.cluster_id:
        raise Problem(Code.CONFLICT, f"this node belongs to cluster {own_cluster_id or '?'}, not {body.cluster_id}")
    if services.learn is None:
        raise Problem("change_refused", "this node cannot become a voter; add a running follower instead")
    return await services.learn()


def _get_request_id(call: RequestContext, body: VoterChange) -> str:
    return body.request_id or call.header(REQUEST_ID)


def _build_voter_change_response(configuration: VoterConfiguration) -> VotersChanged:
    names = sorted(configuration.names)
    return VotersChanged(names, configuration.index, build_voter_count_warning(len(names)))


REQUEST_TIMEOUT_S = 10.0
RETRY_INTERVAL_S = 0.3
#: Timeout for a voter's status response, after which the voter is considered unreachable.
VOTER_STATUS_TIMEOUT_S = 3.0


async def fetch_json_from_voter[T](
    call: RequestContext, url: str, path: str, kind: type[T], within_s: float
) -> T | None:
    """Send a GET request to another voter with the caller's token. Return the decoded response, or None on failure."""
    if call.services.links.http is None:
        return None
    authorization = call.header(b"authorization")
    headers = {"authorization": authorization} if authorization else {}
    try:
        response = await call.services.links.http.get(url + path, headers=headers, timeout=within_s)
        return msgspec.json.decode(response.content, type=kind) if response.status_code == 200 else None
    except (httpx.HTTPError, *UNDECODABLE) as error:
        log.info("event=voter_not_asked url=%s reason=%s", url, error)
        return None


async def _fetch_view_of_leader(call: RequestContext, leader_id: str | None, url: str | None) -> VoterList | None:
    """Return a voter's list of the voters, or None unless that voter responds and is still the leader.

    Any other voter lists the rest as silent, and `fleet` commands restart a silent voter without checking the quorum.
    """
    if url is None:
        return None
    view = await fetch_json_from_voter(call, url, "/raft/voters?local=true", VoterList, REQUEST_TIMEOUT_S)
    return view if view is not None and view.leader_id == leader_id else None


async def query_voter_statuses(call: RequestContext) -> dict[str, ReplicaStatus]:
    """Return the replica status of each reachable, running voter."""
    services = call.services
    own_status = services.get_replica_status()
    urls = {
        voter: url
        for voter in own_status.voters
        if voter != own_status.node_id and (url := services.get_voter_http_address(voter))
    }
    requests = (
        fetch_json_from_voter(call, url, "/raft/state", ReplicaStatus, VOTER_STATUS_TIMEOUT_S) for url in urls.values()
    )
    responses = dict(zip(urls, await asyncio.gather(*requests), strict=True))
    statuses = {voter: status for voter, status in responses.items() if status is not None and status.halted is None}
    return (
        {own_status.node_id: own_status, **statuses}
        if own_status.node_id in own_status.voters and own_status.halted is None
        else statuses
    )


def find_reachable_voters(statuses: Mapping[str, ReplicaStatus]) -> set[str]:
    """Return the voters that responded, plus the voters that they are in contact with."""
    return {*statuses, *(voter for status in statuses.values() for voter in status.voters_heard)}


def _infer_voter_state_without_leader(voter: str, statuses: Mapping[str, ReplicaStatus], commit: int) -> VoterState:
    status = statuses.get(voter)
    if status is None:
        contacts = [name for name, other in statuses.items() if voter in other.voters_heard]
        detail = f"in contact with {', '.join(contacts)}" if contacts else "not in contact with any responding voter"
        # The voter's log position is unknown, so report no lag.
        return VoterState(voter, "heard" if contacts else "silent", 0, commit, 0, detail)
    reachable = [other for other in status.voters_heard if other != voter]
    age_ms = status.contact_age_ms
    leader_contact = (
        "no leader contact since startup" if age_ms >= NEVER_MS else f"last leader contact {age_ms // 1000} s ago"
    )
    detail = f"in contact with {', '.join(reachable) or 'no other voter'}; {leader_contact}"
    return VoterState(voter, "answers", status.commit, status.applied, 0, detail)


async def build_local_voter_list(call: RequestContext) -> VoterList:
    """Return this node's view of the voters. Only the leader has complete data."""
    voter_states = await call.services.replica.voter_states()
    return _build_voter_list(call, {voter_state.node: voter_state for voter_state in voter_states})


def _build_voter_list(call: RequestContext, states: dict[str, VoterState]) -> VoterList:
    state, status = call.services.replica.live_state(), call.services.replica.status()
    configured = state.voters if state is not None else None
    voter_infos = {voter.node: voter for voter in configured.voters} if configured is not None else {}
    unknown = VoterState("", "unknown", 0, 0, 0)
    voter_rows, urls = [], voter_urls_from_state(state)
    for node in sorted({*status.voters, *voter_infos, *states}):
        info = voter_infos.get(node, VoterInfo(node, "", call.services.voters.get(node, "")))
        voter_state = states.get(node, unknown)
        if node == status.leader_id:
            role = "leader"
        elif node in status.voters:
            role = "voter"
        else:
            role = "-"
        lag = max(status.commit - voter_state.applied, 0) if voter_state is not unknown else 0
        address = urls.get(node, info.url)
        voter_rows.append(
            build_struct_from_attributes(
                VoterRow, voter_state, info, node_id=node, raft_address=info.raft, address=address, role=role, lag=lag
            )
        )
    return VoterList(voter_rows, configured.index if configured is not None else 0, status.leader_id)


async def ask_node_to_start_raft_learner(call: RequestContext, node: str, address: str) -> Learner:
    """Ask a node to create a Raft log. Use this voter's credentials, so the node never sees the operator's token."""
    services = call.services
    headers = {"content-type": "application/json", TARGET_HEADER: node}
    body = msgspec.json.encode(LearnFor(services.replica.status().cluster_id))
    if services.links.http is None:
        raise Problem("unreachable", "this node has no HTTP client for contacting other nodes")
    url, deadline_s = f"{address}/raft/learn", services.monotonic_s() + REQUEST_TIMEOUT_S
    while True:
        try:
            response = await services.links.http.post(url, content=body, headers=headers, timeout=REQUEST_TIMEOUT_S)
        except httpx.HTTPError as error:
            if not isinstance(error, ReceiverHasNoToken) or services.monotonic_s() > deadline_s:
                raise Problem(
                    "change_refused", f"{node} does not respond at {address} ({str(error) or type(error).__name__})"
                ) from None
        else:
            if response.status_code != httpx.codes.UNAUTHORIZED or services.monotonic_s() > deadline_s:
                break
        # A newly started leader or node must first create its own token, which must then replicate to the other.
        await asyncio.sleep(RETRY_INTERVAL_S)
    if response.status_code != 200:
        problem = decode_problem_document(response.content)
        raise Problem("change_refused", f"{node} cannot become a voter: {problem.detail}")
    try:
        learner = msgspec.json.decode(response.content, type=Learner)
        split_address(learner.raft)
        return learner
    except (*UNDECODABLE, ValueError) as error:
        raise Problem("change_refused", f"{node} at {address} returned an invalid response: {error}") from None
