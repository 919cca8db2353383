"""Distinguishes a cloned machine from a restarted one, so that a clone never takes the name of a running node.

In both cases the node starts with an existing node ID and data directory. The difference is that a clone's predecessor
keeps sending heartbeats.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

from executors.agent.resources import NodeResources
from statemachine.commands.peers import ReportDisplacement
from statemachine.replica import ReplicaError
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.state import State

log = logging.getLogger(__name__)

#: File that records the device and inode of the data directory. These change when the directory is copied.
LOCATION_FILE = "location"
#: Maximum interval between checks of whether the predecessor is still alive.
POLL_S = 1.0


class AgentRefused(Exception):  # noqa: N818
    """The cluster rejected this process under its node ID. The message explains what to do."""


async def wait_until_node_id_is_free(resources: NodeResources, *, exempt_only_voter: bool = False) -> None:
    """Wait until no live node has this node's ID. Raises AgentRefused if such a node sends another heartbeat.

    The only voter of a cluster cannot detect its original by waiting, because the original writes its heartbeats to
    its own copy of the Raft log. With `exempt_only_voter`, such a voter does not wait.
    """

    def read_peer_and_heartbeat_interval(state: State) -> tuple[Peer | None, int]:
        voter_ids = [voter.node for voter in state.voters.voters]
        is_exempt = exempt_only_voter and resources.identity.role == "voter" and voter_ids == [resources.peer]
        return None if is_exempt else state.peers.get(resources.peer), state.timing.heartbeat_ms

    first_heartbeat_ms = None
    while True:
        try:
            # A local read could mistake the replay of old heartbeats for new ones.
            predecessor, heartbeat_ms = await resources.replica.read_linearizable(read_peer_and_heartbeat_interval)
        except ReplicaError as error:
            log.info("event=join_waits peer=%s retry_s=%.1f error=%s", resources.peer, POLL_S, error)
            await asyncio.sleep(POLL_S)
            continue
        if predecessor is None or predecessor.status is not PeerStatus.ALIVE:
            return
        if first_heartbeat_ms is None:
            first_heartbeat_ms = predecessor.heard_at_ms
            log.info(
                "event=join_waits peer=%s error=%s", resources.peer, "checking if the previous node process is running"
            )
        elif predecessor.heard_at_ms > first_heartbeat_ms:
            raise AgentRefused(
                f"the name {predecessor.peer!r} belongs to a live node "
                f"({predecessor.facts.hostname or 'unknown host'}, {predecessor.address}), "
                "so this node is a clone or a duplicate; start it with another --node-id, an empty "
                "--data-dir and its own credentials, and leave the data directory out of machine images"
            )
        await asyncio.sleep(min(POLL_S, heartbeat_ms / 1000))


async def choose_incarnation(resources: NodeResources) -> int:
    """Return a number above that of every earlier process with this node ID. Raises ReplicaError."""

    def read_latest_incarnation(state: State) -> int:
        node = state.peers.get(resources.peer)
        # The cluster clock keeps the numbers increasing when a node's row has been removed.
        return max(node.incarnation if node else 0, state.now_ms)

    replicated = await resources.replica.read_linearizable(read_latest_incarnation)
    return resources.state_db.next_incarnation(max(replicated, resources.driver.get_claiming_incarnation()))


async def report_displacement(resources: NodeResources, incarnation: int, hostname: str) -> None:
    """Tell the cluster that this machine no longer runs a node. An SSH host, however, changes its agent routinely."""
    if resources.identity.role != SSH:
        command = ReportDisplacement(resources.peer, incarnation, hostname, resources.identity.address)
        with contextlib.suppress(ReplicaError):
            await resources.replica.propose([command])


async def guard_against_cloned_data_directory(resources: NodeResources) -> None:
    """If the data directory is a copy, wait until the original node is no longer alive. Raises AgentRefused.

    The state machine recognizes another machine by its boot ID, but containers and processes on one host share a boot
    ID. This check runs before the agent reattaches to jobs, because a copied directory lists the original node's
    processes as its own.
    """
    record = resources.data_dir / LOCATION_FILE
    recorded, actual = await resources.run_in_disk_pool(_read_recorded_and_actual_data_dir, record)
    if recorded == actual:
        return
    if recorded:
        # Meanwhile the cluster shows only the original node's last report, which does not explain the wait.
        log.warning(
            "event=data_dir_copied data_dir=%s detail=%s",
            resources.data_dir,
            "the data directory was copied or moved, so this node may start no jobs until the cluster has missed the "
            "original node's heartbeats for timing.suspect_after_ms; keep the original node stopped",
        )
    if recorded or resources.options.ephemeral:  # An ephemeral node with an empty disk may be a duplicate too.
        await wait_until_node_id_is_free(resources, exempt_only_voter=True)
    await resources.run_in_disk_pool(record.write_bytes, actual)


def _read_recorded_and_actual_data_dir(record: Path) -> tuple[bytes, bytes]:
    """Return the recorded location of the data directory (empty if there is none) and the actual one."""
    status = record.parent.stat()
    recorded = record.read_bytes() if record.exists() else b""
    return recorded, f"{status.st_dev}:{status.st_ino}\n".encode()
