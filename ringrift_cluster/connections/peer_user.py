"""Identifies the Unix user at the other end of a loopback connection.

A loopback address is not an identity: every user of a machine can connect to any port, and listen on any free one.
Without a token, a secret or TLS, each end therefore trusts only its own user and root. A system that cannot identify
the other end uses the `local_token` instead.
"""

from __future__ import annotations

import os
import pwd
import socket
from contextlib import suppress
from functools import cache
from pathlib import Path

from ringrift_cluster.connections import socket_table
from ringrift_cluster.connections.socket_table import Endpoint, SocketTable

ROOT_USER_ID = 0
#: Part of the message of `check_server_user`, which reaches the command line only as text.
NOTHING_SENT = "so nothing was sent to it"
#: The ID that the kernel reports for each user that a user namespace does not map, unless a sysctl changes it.
DEFAULT_OVERFLOW_USER_ID = 65534
#: The size of the range in /proc/self/uid_map if all users are mapped.
_ALL_USER_IDS = "4294967295"
#: The states of a client that awaits a response. It may have shut down its sending side.
_CLIENT_STATES = (socket_table.ESTABLISHED, socket_table.FIN_WAIT_1, socket_table.FIN_WAIT_2)
#: The states of a connection that waits for `accept`.
_QUEUED_STATES = (socket_table.ESTABLISHED, socket_table.SYN_RECEIVED)


@cache
def can_identify_peers() -> bool:
    """Return whether the kernel names the owners of sockets, and can tell this process's user from all others."""
    try:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            entry = SocketTable().look_up_socket(probe.getsockname(), ("127.0.0.1", 0))
    except OSError:
        return False
    return entry is not None and entry.user_id == os.geteuid() and not _is_reported_for_unmapped_users(entry.user_id)


def _is_reported_for_unmapped_users(user_id: int) -> bool:
    overflow_user_id = DEFAULT_OVERFLOW_USER_ID
    with suppress(OSError):
        if _ALL_USER_IDS in Path("/proc/self/uid_map").read_text(encoding="ascii").split():
            return False
        overflow_user_id = int(Path("/proc/sys/kernel/overflowuid").read_text(encoding="ascii"))
    return user_id == overflow_user_id


def is_trusted_user(user_id: int | None) -> bool:
    return user_id in (os.geteuid(), ROOT_USER_ID)


def describe_user(user_id: int | None) -> str:
    """Return a phrase such as "the Unix user alice". None stands for a user who could not be identified."""
    if user_id is None:
        return "an unidentified user"
    try:
        return f"the Unix user {pwd.getpwuid(user_id).pw_name}"
    except KeyError:
        return f"the Unix user {user_id}"


def is_loopback_connection(connection: socket.socket) -> bool:
    """Check both ends, because a client can connect to loopback from any address of the machine. Raises OSError."""
    hosts = (connection.getsockname()[0], connection.getpeername()[0])
    return any(host == "::1" or host.startswith(("127.", "::ffff:127.")) for host in hosts)


def find_client_user(connection: socket.socket, table: SocketTable | None = None) -> int | None:
    """Return the user who opened an accepted connection, or None if no process of this machine holds the other end."""
    try:
        client = (table or SocketTable()).look_up_socket(connection.getpeername(), connection.getsockname())
        # This call fails after a reset, when the client's port may already belong to another user's connection.
        connection.getpeername()
    except OSError:
        return None
    return client.user_id if client is not None and client.inode and client.state in _CLIENT_STATES else None


def find_server_user(connection: socket.socket) -> int | None:
    """Return the user who receives the data of an outgoing connection, or None if that user is unknown.

    Unless `can_identify_peers`, the call searches all processes, which is slow. Raises OSError.
    """
    client_address, server_address = connection.getsockname()[:2], connection.getpeername()[:2]
    if not can_identify_peers():
        return _find_server_user_among_processes(client_address, server_address)
    table = SocketTable()
    # The listener comes first. If the connection is still queued afterwards, that listener has not been replaced.
    listener = table.look_up_socket(server_address, (client_address[0], 0))
    server = table.look_up_socket(server_address, client_address)
    if server is None or server.state == socket_table.LISTEN:
        return None
    if server.inode:
        return server.user_id
    return listener.user_id if listener is not None and server.state in _QUEUED_STATES else None


def _find_server_user_among_processes(client_address: Endpoint, server_address: Endpoint) -> int | None:
    """Search the sockets of this user's processes. Those of other users are not visible."""
    import psutil  # Imported lazily, because every command loads this module.

    own_user_id = os.geteuid()
    try:
        psutil.Process().net_connections("tcp")
    except psutil.Error, FileNotFoundError:
        return own_user_id  # This system shows no sockets at all. A refusal would leave the owner without a client.
    listening_addresses = (server_address, ("0.0.0.0", server_address[1]), ("::", server_address[1]))  # noqa: S104
    server_sockets = {(server_address, client_address), *((address, ()) for address in listening_addresses)}
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):
            sockets = process.net_connections("tcp") if process.uids().effective == own_user_id else []
            if any((entry.laddr, entry.raddr) in server_sockets for entry in sockets):
                return own_user_id
    return None


def check_server_user(connection: socket.socket, advice: str) -> None:
    """Raise PermissionError, with `advice`, if an outgoing connection leads to another user of this machine.

    Raises OSError.
    """
    if is_loopback_connection(connection) and not is_trusted_user(user_id := find_server_user(connection)):
        port = connection.getpeername()[1]
        raise PermissionError(f"port {port} belongs to {describe_user(user_id)}, {NOTHING_SENT}; {advice}")
