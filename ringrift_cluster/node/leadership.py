"""Records each election that a voter wins in the Raft log, and transfers leadership before the voter stops."""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.node.parts import SupervisedTask
from ringrift_cluster.node.shutdown import NodeShutdown
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.commands import encode_command
from statemachine.commands.cluster import RecordAuditEvent
from statemachine.queries import ELECTED
from statemachine.replica import OutcomeUnknown, Replica, ReplicaError

log = logging.getLogger("ringrift.leadership")
node_log = logging.getLogger("ringrift.node")

POLL_INTERVAL_S = 0.25


class LeadershipComponent(SupervisedTask):
    """The component of a voter that records elections and transfers leadership at shutdown."""

    def __init__(self, replica: RaftReplica, shutdown: NodeShutdown, within_s: float) -> None:
        """Create the component. `within_s` is the timeout of the leadership transfer."""
        super().__init__("leadership", partial(record_won_elections_forever, replica))
        self._replica = replica
        self._shutdown = shutdown
        self._within_s = within_s

    async def stop(self, request: ShutdownRequest) -> None:
        status = self._replica.status()
        if status.role != "leader" or len(status.voters) <= 1 or self._shutdown.exit_code:
            return
        try:
            async with asyncio.timeout(self._within_s):
                new_leader = await self._replica.transfer_leadership()
            node_log.info("event=leadership_handed_over to=%s", new_leader)
        except (ReplicaError, TimeoutError) as error:
            node_log.warning("event=leadership_not_handed_over reason=%s", error)


async def record_won_elections_forever(replica: Replica) -> None:
    """Record each term in which this voter is the leader, so that the event history lists all leaders. Runs until
    cancelled.
    """
    recorded_term = failed_term = 0
    while True:
        status = replica.status()
        if status.role == "leader" and status.ready and status.term != recorded_term:
            # This command exists at every feature level.
            command = RecordAuditEvent(by=status.node_id, act=ELECTED, target=str(status.term))
            try:
                await replica.propose([encode_command(command)])
                recorded_term = status.term
            except OutcomeUnknown:
                recorded_term = status.term
            except ReplicaError as error:
                # Log only once per term, because the retries can continue for hours while the leader's disk is full.
                if failed_term != status.term:
                    log.info("event=election_not_noted term=%d reason=%s", status.term, error)
                failed_term = status.term
        await asyncio.sleep(POLL_INTERVAL_S)
