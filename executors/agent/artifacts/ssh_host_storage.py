"""The storage tasks of an SSH host's agent."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable

from executors.agent.artifacts.awaited_files import report_transfers_to_own_jobs
from executors.agent.artifacts.inventory import read_artifact_digests
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.concurrency import run_until_first_done
from executors.agent.replica_client import MAX_PROPOSAL_COMMANDS, ReplicaClient
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.replica import ReplicaError

log = logging.getLogger(__name__)

RETRY_S = 5.0


class SshHostStorage:
    """Replaces `StorageService` for an SSH host, whose files are kept in the store of its gateway node.

    The cluster registers a job's outputs under the SSH host's name. This class registers them under `store_peer`
    instead. Use it only from the event loop that calls `run`.
    """

    def __init__(self, store: NodeStore, replica: ReplicaClient, store_peer: str) -> None:
        self._store = store
        self._replica = replica
        self._store_peer = store_peer
        self._produced_digests: set[str] = set()
        #: The gateway reports the SSH host's files.
        self.has_reported_initial_files = True
        self._has_new_files = store.transfers.has_unreported_changes

    def queue_files_for_gateway(self, digests: Iterable[str]) -> None:
        """Queue files that the cluster has registered under the SSH host's name for transfer to the gateway."""
        self._produced_digests.update(digests)
        self._has_new_files.set()

    def replicate_now(self) -> None:
        """Do nothing, because the gateway replicates the SSH host's files."""

    async def replicate_now_and_wait(self, within_s: float) -> None:
        """Do nothing, because the gateway replicates the SSH host's files."""

    async def run(self) -> None:
        """Run the storage tasks until cancelled."""
        await run_until_first_done(self._keep_moving_registrations(), self._keep_reporting_transfers())

    async def _keep_reporting_transfers(self) -> None:
        while True:
            await asyncio.sleep(self._store.options.storage_every_s)
            try:
                await report_transfers_to_own_jobs(self._store, self._replica)
            except ReplicaError as error:
                log.info("event=storage_waits step=awaited error=%s", error)

    async def _keep_moving_registrations(self) -> None:
        """Transfer file registrations to the gateway until cancelled, starting with any that a crash left behind."""
        leftover: frozenset[str] | None = None
        while True:
            try:
                if leftover is None:
                    digests = await self._replica.read(lambda state: read_artifact_digests(state, self._store.peer))
                    leftover = digests.held
                    self.queue_files_for_gateway(leftover)
                await self._move_registrations_to_gateway()
            except ReplicaError as error:
                log.info("event=holders_not_moved peer=%s error=%s", self._store.peer, error)
                await asyncio.sleep(RETRY_S)
                continue
            await self._has_new_files.wait()
            self._has_new_files.clear()

    async def _move_registrations_to_gateway(self) -> None:
        arrived = self._store.transfers.unreported_fetched_files
        while self._produced_digests or arrived:
            produced, fetched = (
                sorted(self._produced_digests)[:MAX_PROPOSAL_COMMANDS],
                sorted(arrived)[:MAX_PROPOSAL_COMMANDS],
            )
            commands: list[Command] = [AddHolder(digest, self._store_peer) for digest in (*produced, *fetched)]
            commands += [DropHolder(digest, self._store.peer) for digest in produced]
            await self._replica.propose_all(commands)
            self._produced_digests.difference_update(produced)
            arrived.difference_update(fetched)
