"""Keeps the quorum while commands restart or stop voters.

A voter that is stopped, or that has been without a leader for longer than an election takes, is outside the quorum and
can always be restarted. Any other voter restarts alone, and only if the leader confirms that the rest are a majority.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from ringrift_cluster.extensions.ssh_fleet.runner import run_on_machines
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineConnection, MachineFailed
from ringrift_cluster.protocol.quorum import (
    POLL_INTERVAL_S,
    QUORUM_WAIT_S,
    UP_TO_DATE_STATE,
    explain_why_restart_is_unsafe,
    explain_why_stop_is_unsafe,
    list_confirmed_voter_states,
    list_voter_states,
)
from ringrift_cluster.protocol.voters import VoterList

#: A cluster that has had no leader for this long has lost its quorum, rather than being in an election.
ELECTION_WAIT_S = 10.0

UNCONFIRMED_QUORUM = (
    "the cluster has a leader, but this machine cannot reach it to check the other voters; check --api and the token"
)


class VoterRestartRefused(MachineFailed):
    """A voter keeps running, because its restart would take away the quorum."""


@dataclass
class QuorumGuard:
    """Orders and checks the restarts and stops of one command."""

    #: Returns the voters, or None if the cluster does not respond.
    fetch_voters: Callable[[], Awaitable[VoterList | None]]
    #: Opens a connection to a machine. Raises MachineFailed.
    connect: Callable[[str], Awaitable[MachineConnection]]
    #: The node ID of each machine that has a voter.
    voter_ids: Mapping[str, str]
    #: Default: `QUORUM_WAIT_S`.
    wait_s: float | None = None
    #: The first machine whose node did not become ready, or whose restart was refused.
    failed_name: str = field(default="", init=False)
    _leaderless_since: float | None = field(default=None, init=False)
    _turn: asyncio.Lock = field(default_factory=asyncio.Lock, init=False)

    async def run_in_restart_order(
        self, names: Sequence[str], step: Callable[[Sequence[str]], Awaitable[object]]
    ) -> list[str]:
        """Call `step` for each group of machines that may restart together. Return the voters that were left out.

        The voters outside the quorum come first and together, because no node becomes ready without a quorum. Next are
        the followers, and then the other voters one at a time with the leader last, until a node fails. `step` must
        restart each node inside `supervise_node`.
        """
        voters = [name for name in names if name in self.voter_ids]
        inactive_voters = await self._find_inactive_voters(voters) if voters else []
        await step(inactive_voters)
        await step([name for name in names if name not in voters])
        remaining = [name for name in voters if name not in inactive_voters]
        while remaining and not self.failed_name:
            voter_list = await self.fetch_voters()
            leader = voter_list.leader_id if voter_list else None
            name = next((name for name in remaining if self.voter_ids[name] != leader), remaining[0])
            remaining.remove(name)
            await step([name])
        return remaining

    @asynccontextmanager
    async def supervise_node(self, name: str, shell: MachineConnection, *, restarts: bool) -> AsyncIterator[None]:
        """Guard a block that restarts a node, if `restarts` is set, and waits until the node is ready.

        Raises VoterRestartRefused instead of running the block if the restart is unsafe.
        """
        try:
            if restarts and name in self.voter_ids and await self._may_be_in_quorum(name, shell):
                async with self._turn:
                    await self._require_safe_restart(name)
                    yield
            else:
                yield
        except MachineFailed:
            self.failed_name = self.failed_name or name
            raise

    async def find_obstacle_to_stopping(self, names: Sequence[str]) -> str:
        """Return why the cluster needs the voters on these machines, or an empty string if it does not."""
        voters = await self._fetch_voters_once_elected()
        if voters is None:
            return UNCONFIRMED_QUORUM if await self._find_ready_nodes(names) else ""
        nodes = [self.voter_ids[name] for name in names]
        current_states = list_voter_states(voters)
        is_whole_cluster = current_states.keys() <= set(nodes)
        if is_whole_cluster or UP_TO_DATE_STATE not in map(current_states.get, nodes):
            return ""
        return await self._wait_until_safe(lambda states: explain_why_stop_is_unsafe(nodes, states))

    async def _find_inactive_voters(self, names: Sequence[str]) -> list[str]:
        """Return the voters that appear to be outside the quorum. `supervise_node` makes the binding check."""
        voters = await self.fetch_voters()
        if voters is None or voters.leader_id is None:
            ready_names = await self._find_ready_nodes(names)
            return [name for name in names if name not in ready_names]
        states = list_voter_states(voters)
        return [name for name in names if states.get(self.voter_ids[name]) != UP_TO_DATE_STATE]

    async def _find_ready_nodes(self, names: Sequence[str]) -> list[str]:
        async def probe_readiness(name: str, shell: MachineConnection) -> bool:
            return bool((await shell.send_request("ready"))["ready"])

        # A failed login is reported by the step that follows.
        results = await run_on_machines(names, self.connect, probe_readiness, lambda *_: False, len(names))
        return [name for name in names if results[name]]

    async def _may_be_in_quorum(self, name: str, shell: MachineConnection) -> bool:
        if not (await shell.send_request("ready"))["pid"]:
            return False
        voters = await self._fetch_voters_once_elected()
        if voters is not None:
            return list_voter_states(voters).get(self.voter_ids[name]) == UP_TO_DATE_STATE
        # A ready node has a leader, even if this machine cannot reach that leader.
        return bool((await shell.send_request("ready"))["ready"])

    async def _fetch_voters_once_elected(self) -> VoterList | None:
        """Return the leader's view of the voters, or None once no leader has been found for `ELECTION_WAIT_S`."""
        while True:
            requested_at = time.monotonic()
            voters = await self.fetch_voters()
            if voters is not None and voters.leader_id is not None:
                self._leaderless_since = None
                return voters
            self._leaderless_since = self._leaderless_since or requested_at
            if time.monotonic() - self._leaderless_since >= ELECTION_WAIT_S:
                return None
            await asyncio.sleep(POLL_INTERVAL_S)  # Give the voters time to elect a leader.

    async def _require_safe_restart(self, name: str) -> None:
        if self.failed_name:
            raise VoterRestartRefused(f"the voter was not restarted, because the command failed on {self.failed_name}")
        node = self.voter_ids[name]
        if obstacle := await self._wait_until_safe(lambda states: explain_why_restart_is_unsafe(node, states)):
            advice = "" if obstacle == UNCONFIRMED_QUORUM else "; start or replace the other voters"
            raise VoterRestartRefused(f"the voter was not restarted: {obstacle}{advice}, then run this command again")

    async def _wait_until_safe(self, explain_obstacle: Callable[[Mapping[str, str]], str]) -> str:
        """Wait until the states of the voters present no obstacle. Return an empty string, or the last obstacle."""
        started_at = time.monotonic()
        wait_s = QUORUM_WAIT_S if self.wait_s is None else self.wait_s
        while True:
            elapsed_s = time.monotonic() - started_at
            voters = await self.fetch_voters()
            obstacle = UNCONFIRMED_QUORUM
            if voters is not None and voters.leader_id is not None:
                obstacle = explain_obstacle(list_confirmed_voter_states(voters, elapsed_s))
            if not obstacle or elapsed_s >= wait_s:
                return obstacle
            await asyncio.sleep(POLL_INTERVAL_S)  # The voters do not announce that they have caught up.
