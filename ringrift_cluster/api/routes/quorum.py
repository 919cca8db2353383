"""The route that reports the state of every voter and the margin of the quorum, with or without a leader."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import islice

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.voters import (
    VOTER_STATUS_TIMEOUT_S,
    build_local_voter_list,
    fetch_json_from_voter,
    query_voter_statuses,
)
from ringrift_cluster.protocol.voters import LeaderChange, Quorum, VoterHealth, VoterList, VoterRow
from statemachine import queries
from statemachine.replica import ReplicaStatus
from statemachine.state import State

router = Router("raft")

MAX_LEADER_CHANGES = 20


@router.get("/raft/quorum", dependencies=[READ])
async def get_quorum_status(call: RequestContext) -> Quorum:
    """Get the state of every voter, and the number of further failures that the quorum tolerates.

    The responding node queries the voters directly, so every node gives the same response, even without a leader. The
    response takes a few seconds if a voter hangs.
    """
    own_status = call.services.replica.status()
    statuses = await query_voter_statuses(call)
    term = max([own_status.term, *(status.term for status in statuses.values())])
    # A leader of an earlier term has been deposed, even if it does not know that yet.
    leader = next((status for status in statuses.values() if status.role == "leader" and status.term == term), None)
    progress = await _fetch_replication_progress(call, leader.node_id) if leader else {}
    commit = max([own_status.commit, *(status.commit for status in statuses.values())])
    voter_names = (leader or own_status).voters

    def build_quorum_status(state: State) -> Quorum:
        voters = [
            _build_voter_health(state, name, statuses, progress.get(name), commit, is_voter=name in voter_names)
            for name in sorted({*voter_names, *progress})
        ]
        majority = len(voter_names) // 2 + 1
        elections = (event for event in queries.newest_events(state) if event.kind == "LeaderElected")
        return Quorum(
            leader_id=leader.node_id if leader else None,
            term=term,
            commit=commit,
            majority=majority,
            tolerated_failures=sum(voter.healthy for voter in voters) - majority,
            voters=voters,
            leader_changes=[
                LeaderChange(event.at_ms, event.key, int(event.detail["term"]))
                for event in islice(elections, MAX_LEADER_CHANGES)
            ],
            events_since_ms=min((event.at_ms for event in state.events.values()), default=state.now_ms),
            releases=dict(Counter(peer.facts.release for peer in state.peers.values())),
        )

    return await read_state(call, build_quorum_status)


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


def _build_voter_health(
    state: State,
    name: str,
    statuses: Mapping[str, ReplicaStatus],
    progress: VoterRow | None,
    commit: int,
    *,
    is_voter: bool,
) -> VoterHealth:
    """Combine a voter's own status with the leader's view of it. The leader decides whether it replicates."""
    status, peer = statuses.get(name), state.peers.get(name)
    problem = _describe_voter_problem(name, statuses, progress)
    applied = status.applied if status else None
    lag = None
    if progress:
        lag = progress.lag
    elif applied is not None:
        lag = commit - applied
    return VoterHealth(
        node_id=name,
        role=status.role if status else "",
        healthy=is_voter and not problem,
        problem=problem,
        term=status.term if status else None,
        match=progress.match if progress else None,
        applied=applied,
        lag=lag,
        release=peer.facts.release if peer else "",
    )


def _describe_voter_problem(name: str, statuses: Mapping[str, ReplicaStatus], progress: VoterRow | None) -> str:
    if name in statuses and statuses[name].stopping:
        return "is shutting down"
    if progress is not None:
        if progress.state == "voter":
            return ""
        unreachable = f"has not responded to the leader for {progress.silent_ms // 1000} s"
        return ": ".join(filter(None, (unreachable if progress.state == "silent" else progress.state, progress.detail)))
    # An open connection proves nothing, because the connections of a frozen process stay open.
    if name not in statuses:
        return "does not respond"
    return next((status.refused[name] for status in statuses.values() if name in status.refused), "")
