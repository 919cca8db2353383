"""Waits until a node's disk is usable again, and responds to HTTP requests with the reason in the meantime."""

from __future__ import annotations

import asyncio
import errno
import logging
import shutil
import socket
import sys

from executors.storage.disk_errors import DiskError, probe_disk
from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.api.unjoined import serve_errors_while_node_starts
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.connections.peer_user import can_identify_peers
from ringrift_cluster.node.owner_access import admits_only_owner
from ringrift_cluster.node.shutdown import listen_for_shutdown_while_waiting
from ringrift_cluster.security.tls import NodeTlsContexts

log = logging.getLogger("ringrift.node")

#: Interval between checks of the disk.
POLL_INTERVAL_S = 2.0
#: Restart delay after running out of file descriptors. A waiting node uses few, so only a restart tests the limit.
DESCRIPTOR_RETRY_S = 30.0
#: Free space required for a restart. With less, the node would soon stall again.
MIN_FREE_BYTES = 16 << 20


async def wait_for_disk(config: NodeConfig, listener: socket.socket, failure: str, disk_error: DiskError) -> bool:
    """Wait until the node can restart. Return False if a shutdown is requested first. Raises TlsError.

    `failure` describes the operation that failed. The node has no files open while it waits, so they can be inspected.
    """
    message = (
        f"{failure}; the node will resume automatically once this is fixed and {MIN_FREE_BYTES >> 20} MiB are free"
    )
    log.error("event=disk_waits detail=%s", message)
    sys.stderr.write(f"ringrift-node: {message}\n")
    tls = NodeTlsContexts(config.tls).http_server if config.tls is not None and not config.tls_transition else None
    retry_s = DESCRIPTOR_RETRY_S if disk_error.number == errno.EMFILE else POLL_INTERVAL_S
    checks_user = admits_only_owner(config) and can_identify_peers()
    with listen_for_shutdown_while_waiting(config.exit_with_parent) as shutdown:
        async with serve_errors_while_node_starts(
            listener, tls, config.node_id, lambda: message, checks_user=checks_user
        ):
            while not shutdown.has_begun():
                try:
                    async with asyncio.timeout(retry_s):
                        await shutdown.wait()
                except TimeoutError:
                    if await asyncio.to_thread(_is_disk_usable, disk_error):
                        log.warning("event=disk_waits detail=%s", "the disk is usable again")
                        shutdown.begin(ShutdownRequest("disk_usable", stop_jobs=False, restart=True))
    return shutdown.will_restart


def _is_disk_usable(disk_error: DiskError) -> bool:
    path = disk_error.path
    try:
        free_bytes = shutil.disk_usage(path if path.exists() else path.parent).free
    except OSError:
        return False
    return free_bytes >= MIN_FREE_BYTES and probe_disk(path, MIN_FREE_BYTES) is None
