"""Records in the cluster state which voters the leader cannot reach.

Raft notices a lost voter within seconds, long before the voter misses a heartbeat. The agent of an SSH host runs on
the host's gateway, so the host is disconnected together with its gateway.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from functools import partial

from statemachine.commands import Command, encode_command
from statemachine.commands.peers import ReportPeerConnection
from statemachine.replica import Replica, ReplicaError, ReplicaStatus
from statemachine.schema.peers import SSH
from statemachine.state import State

log = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.25
#: A voter is disconnected if it is silent in this many consecutive polls.
SILENT_POLLS = 4
#: A voter stays disconnected for this many further polls unless it rejoins, which limits how often it can flap.
RECOVERY_POLLS = 20
#: A leader that has not heard from a quorum for this long is probably stalled itself.
MAX_CONTACT_AGE_MS = 1_000
#: Maximum number of commands in one proposal. The next poll reports the remaining SSH hosts.
MAX_REPORTS = 256


def plan_connection_reports(
    state: State, unreachable: Collection[str], unconfirmed: Collection[str] = ()
) -> list[Command]:
    """Mark the `unreachable` voters as disconnected, keep the marks of `unconfirmed` voters, and clear the others."""
    marked_nodes = state.index.disconnected
    voters = {*unreachable, *marked_nodes.intersection(unconfirmed)}
    nodes = {name for name in voters if name in state.peers}
    for voter in voters:
        hosts = filter(None, map(state.peers.get, state.hosts_of_gateway(voter)))
        nodes.update(host.peer for host in hosts if host.role == SSH)
    changed_nodes = sorted(nodes ^ marked_nodes)[:MAX_REPORTS]
    return [ReportPeerConnection(name, state.peers[name].incarnation, name in nodes) for name in changed_nodes]


class VoterSilenceTracker:
    """Classifies the other voters on the leader. It counts polls, so a pause of the leader is not taken for silence."""

    def __init__(self) -> None:
        self._term = 0
        self._silent_polls: dict[str, int] = {}
        self._polls_since_outage: dict[str, int] = {}

    def record_poll(self, status: ReplicaStatus) -> bool:
        """Record which voters respond. Return False if this voter is in no position to judge the others."""
        has_quorum = 2 * len(status.voters_heard) > len(status.voters) and status.contact_age_ms <= MAX_CONTACT_AGE_MS
        if status.role != "leader" or not status.ready or not has_quorum:
            return False
        if status.term != self._term:
            # Raft treats every voter as responsive just after an election, so all voters start as unconfirmed.
            self._term = status.term
            self._silent_polls.clear()
            self._polls_since_outage.clear()
        other_voters = [name for name in status.voters if name != status.node_id]
        self._silent_polls = {
            name: self._silent_polls.get(name, 0) + 1 for name in other_voters if name not in status.voters_heard
        }
        self._polls_since_outage = {
            name: 0 if name in self.unreachable else self._polls_since_outage.get(name, 0) + 1 for name in other_voters
        }
        return True

    @property
    def unreachable(self) -> set[str]:
        return {name for name, count in self._silent_polls.items() if count >= SILENT_POLLS}

    @property
    def unconfirmed(self) -> set[str]:
        """The voters that are silent, or have not been responding for long enough."""
        recovering = {name for name, count in self._polls_since_outage.items() if count < RECOVERY_POLLS}
        return recovering.union(self._silent_polls)


async def report_voter_connections_forever(replica: Replica) -> None:
    """Commit each change of a voter's connection while this voter is the leader. Runs until cancelled."""
    tracker = VoterSilenceTracker()
    while True:
        if tracker.record_poll(replica.status()):
            plan = partial(plan_connection_reports, unreachable=tracker.unreachable, unconfirmed=tracker.unconfirmed)
            try:
                if commands := (await replica.read(plan)).value:
                    await replica.propose([encode_command(command) for command in commands])
            except ReplicaError as error:
                log.debug("event=connections_not_reported reason=%s", error)
        await asyncio.sleep(POLL_INTERVAL_S)
