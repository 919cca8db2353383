"""Waits for the node's bind address, which may not exist yet when the node starts after a reboot.

A systemd user unit cannot wait for the network, and VPN addresses and DNS names become available even later. If the
node has listened on an address before, a missing address is treated as delayed rather than misconfigured.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import socket
import sys

from executors.storage.durable_files import write_atomically
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.node.shutdown import listen_for_shutdown_while_waiting

log = logging.getLogger("ringrift.node")

#: File in the data directory that stores the last working value of `bind`.
LAST_BIND_FILE = "last-bind"
RETRY_INTERVAL_S = 1.0
#: The reason for the wait is logged again after this many attempts.
LOG_EVERY = 60


def is_address_unavailable_error(error: BaseException | None) -> bool:
    """Return whether the error means that an address is not assigned to this machine, or a name does not resolve."""
    return isinstance(error, socket.gaierror) or (isinstance(error, OSError) and error.errno == errno.EADDRNOTAVAIL)


def has_bound_address_before(config: NodeConfig) -> bool:
    """Return whether the node has listened on its `bind` address before."""
    try:
        return (config.data_dir / LAST_BIND_FILE).read_bytes() == config.bind.encode(errors="replace")
    except OSError:
        return False


def record_working_bind_address(config: NodeConfig) -> None:
    # An unwritable disk is reported by the components that depend on it.
    with contextlib.suppress(OSError):
        if not has_bound_address_before(config):
            write_atomically(config.data_dir / LAST_BIND_FILE, config.bind.encode(errors="replace"), mode=0o600)


async def wait_for_address(config: NodeConfig, reason: str, *, all_addresses: bool) -> bool:
    """Wait until the node can listen on its `bind` address. Return False if a shutdown is requested first.

    If `all_addresses` is true, wait for every address that the name resolves to, as the Raft listener requires.
    """
    message = (
        f"{reason}. The node has listened on {config.bind} before, so it waits for that address; if the address has "
        "changed, stop the node and correct the setting `bind`"
    )
    attempts = 0
    with listen_for_shutdown_while_waiting(config.exit_with_parent) as shutdown:
        sys.stderr.write(f"ringrift-node: {message}\n")
        while not shutdown.has_begun():
            if attempts % LOG_EVERY == 0:
                log.error("event=address_missing detail=%s", message)
            attempts += 1
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_INTERVAL_S):
                    await shutdown.wait()
            if await asyncio.to_thread(_is_address_available, config.bind, all_addresses):
                break
    return not shutdown.has_begun()


def _is_address_available(bind: str, all_addresses: bool) -> bool:
    if all_addresses:
        family = socket.AF_UNSPEC
    elif ":" in bind:
        family = socket.AF_INET6
    else:
        family = socket.AF_INET
    try:
        addresses = socket.getaddrinfo(bind, 0, family, socket.SOCK_STREAM)
        if not all_addresses:
            addresses = addresses[:1]
        for address_family, kind, _, _, address in addresses:
            with socket.socket(address_family, kind) as probe:
                probe.bind(address)
    except OSError as error:
        return not is_address_unavailable_error(error)
    return True
