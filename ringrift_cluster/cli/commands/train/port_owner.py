"""Tells whether a local port belongs to this user. A local node has no token, so any user could connect to it."""

from __future__ import annotations

import _socket
import os
import socket
from contextlib import suppress
from pathlib import Path

import psutil

IPV4_TABLE, IPV6_TABLE = Path("/proc/net/tcp"), Path("/proc/net/tcp6")
#: The code of a listening socket in these tables.
_LISTEN = "0A"
#: The addresses at which a socket accepts connections to 127.0.0.1 or ::1, in both byte orders.
_LOOPBACK_ENDINGS = ("0100007F", "7F000001", "01000000", "00000001", "00000000")


def is_port_of_this_user(port: int) -> bool:
    """Return whether only processes of this user accept loopback connections on a port."""
    try:
        return _read_listening_user_ids(port) == {os.geteuid()}
    except OSError:
        # Importing pysyncobj replaces this function, which psutil may need, with one that works only on Windows.
        socket.inet_ntop = _socket.inet_ntop
        return any(_listens_on_port(process, port) for process in psutil.process_iter())


def _read_listening_user_ids(port: int) -> set[int]:
    """Unlike psutil, the kernel's tables also name the owners of sockets whose processes this user cannot inspect."""
    user_ids = set()
    tables = (IPV4_TABLE, IPV6_TABLE) if IPV6_TABLE.exists() else (IPV4_TABLE,)
    for table in tables:
        for line in table.read_text(encoding="ascii").splitlines()[1:]:
            _, local_address, _, state, _, _, _, user_id, *_ = line.split()
            address, _, port_text = local_address.partition(":")
            if state == _LISTEN and int(port_text, 16) == port and address.endswith(_LOOPBACK_ENDINGS):
                user_ids.add(int(user_id))
    return user_ids


def _listens_on_port(process: psutil.Process, port: int) -> bool:
    with suppress(psutil.Error):
        connections = process.net_connections("tcp") if process.uids().effective == os.geteuid() else []
        return any(entry.status == psutil.CONN_LISTEN and entry.laddr[1:2] == (port,) for entry in connections)
    return False
