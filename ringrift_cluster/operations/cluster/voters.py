"""Checks new voters, and describes the voters and the quorum from their reports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice

from ringrift_cluster.config.members import build_voter_count_warning
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.voters import (
    LeaderChange,
    Learner,
    Quorum,
    VoterHealth,
    VoterList,
    VoterRow,
    VotersChanged,
)
from statemachine import queries
from statemachine.errors import Code
from statemachine.replica import (
    NEVER_MS,
    ReplicaStatus,
    VoterConfiguration,
    VoterState,
)
from statemachine.schema.peers import PeerStatus
from statemachine.state import State
from statemachine.types import VoterInfo


def build_voter_change_response(configuration: VoterConfiguration) -> VotersChanged:
    names = sorted(configuration.names)
    return VotersChanged(names, configuration.index, build_voter_count_warning(len(names)))


def find_reachable_voters(statuses: Mapping[str, ReplicaStatus]) -> set[str]:
    """Return the voters that responded, plus the voters that they are in contact with."""
    return {*statuses, *(voter for status in statuses.values() for voter in status.voters_heard)}


def infer_voter_state_without_leader(voter: str, statuses: Mapping[str, ReplicaStatus], commit: int) -> VoterState:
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


def build_voter_list(
    state: State | None, status: ReplicaStatus, urls: Mapping[str, str], voter_states: Iterable[VoterState]
) -> VoterList:
    """Combine the configured voters with their progress. `urls` has the HTTP address of each voter."""
    states = {voter_state.node: voter_state for voter_state in voter_states}
    configured = state.voters if state is not None else None
    voter_infos = {voter.node: voter for voter in configured.voters} if configured is not None else {}
    unknown = VoterState("", "unknown", 0, 0, 0)
    voter_rows = []
    for node in sorted({*status.voters, *voter_infos, *states}):
        info = voter_infos.get(node, VoterInfo(node, "", ""))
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


def find_address_of_new_voter(state: State, node: str) -> str:
    """Return the HTTP address of a node that is to become a voter. Raises Problem unless the node is alive."""
    peer = state.peers.get(node)
    if peer is None:
        raise Problem(Code.NOT_FOUND, f"no node {node!r} is known; start it as a follower first")
    if peer.status is not PeerStatus.ALIVE:
        raise Problem("change_refused", f"{node} is {peer.status}, not alive; start it first")
    return peer.address


def refuse_learner_of_other_voter(state: State, node: str, address: str, learner: Learner) -> None:
    """Raise Problem if another voter has responded at the address of `node`."""
    for other in state.voters.voters:
        if other.node != node and (other.raft, other.url) == (learner.raft, learner.url):
            raise Problem(
                "change_refused",
                f"the leader reaches voter {other.node} instead of {node} at {address}; restart "
                f"{node} with --bind and --advertise set to an address that the voters can reach",
            )


MAX_LEADER_CHANGES = 20


def _find_latest_term(own_status: ReplicaStatus, statuses: Mapping[str, ReplicaStatus]) -> int:
    return max(status.term for status in (own_status, *statuses.values()))


def find_leader(own_status: ReplicaStatus, statuses: Mapping[str, ReplicaStatus]) -> ReplicaStatus | None:
    # A leader of an earlier term has been deposed, even if it does not know that yet.
    term = _find_latest_term(own_status, statuses)
    return next((status for status in statuses.values() if status.role == "leader" and status.term == term), None)


def build_quorum_status(
    state: State, own_status: ReplicaStatus, statuses: Mapping[str, ReplicaStatus], progress: Mapping[str, VoterRow]
) -> Quorum:
    """Combine the statuses of the voters that responded with `progress`, the leader's view of each voter."""
    leader = find_leader(own_status, statuses)
    commit = max(status.commit for status in (own_status, *statuses.values()))
    voter_names = (leader or own_status).voters
    voters = [
        _build_voter_health(state, name, statuses, progress.get(name), commit, is_voter=name in voter_names)
        for name in sorted({*voter_names, *progress})
    ]
    majority = len(voter_names) // 2 + 1
    elections = (event for event in queries.newest_events(state) if event.kind == "LeaderElected")
    return Quorum(
        leader_id=leader.node_id if leader else None,
        term=_find_latest_term(own_status, statuses),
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


def classify_connectivity(status: ReplicaStatus) -> str:
    """Classify this node's connectivity to the cluster as healthy, partial or unavailable."""
    if status.leader_id is None or status.halted:
        return "unavailable"
    reachable = set(status.voters_heard)
    if status.node_id in status.voters:
        reachable.add(status.node_id)
    elif status.role == "follower":
        # A follower is connected to only one voter. If that voter knows a leader, the cluster has a quorum.
        return "healthy" if status.ready else "partial"
    if len(reachable) >= len(status.voters):
        return "healthy"
    return "partial" if len(reachable) > len(status.voters) // 2 else "unavailable"
