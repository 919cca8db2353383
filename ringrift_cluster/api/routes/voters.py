"""Routes for Raft membership and the quorum. The leader adds or removes one voter at a time."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from functools import partial
from typing import Annotated

import httpx
import msgspec
from msgspec import Meta, Struct, structs

from executors.types import TARGET_HEADER
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.leader_relay import serve_on_leader
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import REQUEST_ID, record_audit_event
from ringrift_cluster.config.members import voter_urls_from_state
from ringrift_cluster.operations.cluster.voters import (
    build_quorum_status,
    build_voter_change_response,
    build_voter_list,
    find_address_of_new_voter,
    find_leader,
    find_reachable_voters,
    infer_voter_state_without_leader,
    refuse_learner_of_other_voter,
)
from ringrift_cluster.protocol.problems import Problem, decode_problem_document
from ringrift_cluster.protocol.voters import (
    Learner,
    LearnFor,
    Quorum,
    VoterAddition,
    VoterChange,
    VoterList,
    VoterRemoval,
    VoterRow,
    VotersChanged,
    split_address,
)
from ringrift_cluster.security.signatures import ReceiverHasNoToken
from statemachine.errors import UNDECODABLE, Code
from statemachine.replica import (
    ReplicaStatus,
    VoterState,
    explain_no_leader,
)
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
    voter_states = (infer_voter_state_without_leader(voter, voter_statuses, status.commit) for voter in status.voters)
    return structs.replace(
        _build_voter_list(call, voter_states),
        leader_id=None,
        note=f"no leader: {explain_no_leader(status.voters, find_reachable_voters(voter_statuses))}",
    )


@router.write
async def add_voter(call: RequestContext, body: VoterAddition) -> VotersChanged:
    return await serve_on_leader(call, partial(_add_voter_as_leader, call, body), VotersChanged, body)


async def _add_voter_as_leader(call: RequestContext, body: VoterChange) -> VotersChanged:
    replica = call.services.replica
    address = (await replica.read(lambda state: find_address_of_new_voter(state, body.node_id))).value
    await record_audit_event(call, "voters.add", body.node_id)
    learner = await ask_node_to_start_raft_learner(call, body.node_id, address)
    await replica.read(lambda state: refuse_learner_of_other_voter(state, body.node_id, address, learner))
    voter = VoterInfo(body.node_id, learner.raft, learner.url, learner.log_id)
    return build_voter_change_response(
        await replica.add_voter(voter, request=_get_request_id(call, body), timeout_s=CATCH_UP_TIMEOUT_S)
    )


@router.write
async def remove_voter(call: RequestContext, body: VoterRemoval) -> VotersChanged:
    return await serve_on_leader(call, partial(_remove_voter_as_leader, call, body), VotersChanged, body)


async def _remove_voter_as_leader(call: RequestContext, body: VoterChange) -> VotersChanged:
    replica = call.services.replica
    await record_audit_event(call, "voters.remove", body.node_id)
    return build_voter_change_response(await replica.remove_voter(body.node_id, request=_get_request_id(call, body)))


@router.write
async def start_raft_learner(call: RequestContext, body: LearnFor) -> Learner:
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


async def build_local_voter_list(call: RequestContext) -> VoterList:
    """Return this node's view of the voters. Only the leader has complete data."""
    return _build_voter_list(call, await call.services.replica.voter_states())


def _build_voter_list(call: RequestContext, voter_states: Iterable[VoterState]) -> VoterList:
    state = call.services.replica.live_state()
    urls = {**call.services.voters, **voter_urls_from_state(state)}
    return build_voter_list(state, call.services.replica.status(), urls, voter_states)


async def ask_node_to_start_raft_learner(call: RequestContext, node: str, address: str) -> Learner:
    """Ask a node to create a Raft log. Use this voter's credentials, so the node never sees the operator's token."""
    services = call.services
    headers = {"content-type": "application/json", TARGET_HEADER: node}
    body = msgspec.json.encode(LearnFor(services.replica.status().cluster_id))
    if services.links.http is None:
        raise Problem("unreachable", "this node has no HTTP client for contacting other nodes")
    url, deadline_s = address + LearnFor.route.path, services.monotonic_s() + REQUEST_TIMEOUT_S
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


@router.get("/raft/quorum", tags=["raft"], dependencies=[READ])
async def get_quorum_status(call: RequestContext) -> Quorum:
    """Get the state of every voter, and the number of further failures that the quorum tolerates.

    The responding node queries the voters directly, so every node gives the same response, even without a leader. The
    response takes a few seconds if a voter hangs.
    """
    own_status = call.services.replica.status()
    statuses = await query_voter_statuses(call)
    leader = find_leader(own_status, statuses)
    progress = await _fetch_replication_progress(call, leader.node_id) if leader else {}
    # Unlike `read_state`, this read also works while the node replays its log.
    read = await call.services.replica.read(lambda state: build_quorum_status(state, own_status, statuses, progress))
    return read.value


async def _fetch_replication_progress(call: RequestContext, leader: str) -> dict[str, VoterRow]:
    """Return the leader's view of each voter, or nothing if the leader does not respond."""
    if leader == call.services.replica.status().node_id:
        voter_list: VoterList | None = await build_local_voter_list(call)
    else:
        url = call.services.get_voter_http_address(leader) or ""
        voter_list = await fetch_json_from_voter(
            call, url, "/raft/voters?local=true", VoterList, VOTER_STATUS_TIMEOUT_S
        )
    return {row.node_id: row for row in voter_list.voters if row.state != "unknown"} if voter_list else {}
