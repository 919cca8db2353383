"""Tells a cloned machine from a restarted one, so that a clone never takes the name of its running original.

Both start with the same node ID and data. The difference is that a clone's predecessor keeps sending heartbeats.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from executors.agent.context import AgentContext
from statemachine.replica import Consistency, ReplicaError
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State

log = logging.getLogger(__name__)

#: the file in the data directory that records the directory's device and inode, which change when it is copied
LOCATION_FILE = "location"
#: the longest pause between two checks of the predecessor
POLL_S = 1.0


class AgentRefused(Exception):  # noqa: N818
    """The cluster does not accept this process under its node ID; the message says what to do."""


async def wait_for_predecessor(context: AgentContext) -> None:
    """Return once no live node has this node's ID. Raises AgentRefused if that node sends another heartbeat."""

    def registered(state: State) -> tuple[Peer | None, int]:
        return state.peers.get(context.peer), state.timing.heartbeat_ms

    first_heard_ms = None
    while True:
        try:
            # A local read could mistake the replay of old heartbeats for new ones.
            row, heartbeat_ms = (await context.replica.read(registered, consistency=Consistency.LINEARIZABLE)).value
        except ReplicaError as error:
            log.info("event=join_waits peer=%s retry_s=%.1f error=%s", context.peer, POLL_S, error)
            await asyncio.sleep(POLL_S)
            continue
        if row is None or row.status is not PeerStatus.ALIVE:
            return
        if first_heard_ms is None:
            first_heard_ms = row.heard_at_ms
            log.info("event=join_waits peer=%s error=%s", context.peer, "checking whether its last process still runs")
        elif row.heard_at_ms > first_heard_ms:
            raise AgentRefused(
                f"the name {row.peer!r} belongs to a live node ({row.facts.hostname or 'unknown host'}, "
                f"{row.address}), so this node is a clone or a duplicate; start it with another --node-id, an empty "
                "--data-dir and its own credentials, and leave the data directory out of machine images"
            )
        await asyncio.sleep(min(POLL_S, heartbeat_ms / 1000))


async def check_data_directory(context: AgentContext) -> None:
    """Wait for the predecessor if the data directory is a copy. Raises AgentRefused.

    The state machine recognizes another machine by its boot ID, but containers and processes on one host share that.
    This check precedes the adoption of jobs, because a copy lists the original's processes as its own.
    """
    record = context.data_dir / LOCATION_FILE
    recorded, actual = await context.on_disk(_locations, record)
    if recorded == actual:
        return
    if recorded:
        await wait_for_predecessor(context)
    await context.on_disk(record.write_bytes, actual)


def _locations(record: Path) -> tuple[bytes, bytes]:
    """Return the recorded location of the data directory (empty if there is none) and the actual one."""
    status = record.parent.stat()
    return record.read_bytes() if record.exists() else b"", f"{status.st_dev}:{status.st_ino}\n".encode()
