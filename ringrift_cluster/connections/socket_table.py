"""Looks up one TCP socket of this machine in the Linux kernel, through the netlink protocol `sock_diag`.

The lookup is exact, so its cost does not depend on the number of sockets, unlike a scan of /proc/net/tcp.
"""

from __future__ import annotations

import os
import socket
import struct
from errno import ENOENT
from typing import NamedTuple

#: A host and a port, as `getsockname` returns them.
Endpoint = tuple[str, int]

#: TCP states, as the kernel numbers them.
ESTABLISHED, SYN_RECEIVED, FIN_WAIT_1, FIN_WAIT_2, LISTEN = 1, 3, 4, 5, 10

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1
#: With the index of `lo`, a lookup also finds a socket that is bound to that interface.
_LOOPBACK_INTERFACE = 1
_ALL_STATES, _NO_COOKIE = 0xFFFF_FFFF, b"\xff" * 8
#: `struct nlmsghdr`, followed by `struct inet_diag_req_v2`.
_REQUEST = struct.Struct("=IHH8xBB2xI2s2s16s16sI8s")
#: The type in `struct nlmsghdr`, followed by the code of an error, or else by `struct inet_diag_msg`.
_ERROR, _REPLY = struct.Struct("=4xH10xi"), struct.Struct("=17xB62xII")


class SocketEntry(NamedTuple):
    state: int
    #: Meaningless without an inode, because the kernel then reports root for the socket of any user.
    user_id: int
    #: 0 if no process holds the socket, because it has been closed or has not been accepted yet.
    inode: int


class SocketTable:
    """A connection to the kernel, which opens on first use. Threads and forked processes must not share one.

    A server keeps its table, because opening one takes longer than a lookup.
    """

    def __init__(self) -> None:
        self._kernel: socket.socket | None = None

    def __del__(self) -> None:
        if self._kernel is not None:
            self._kernel.close()

    def look_up_socket(self, local: Endpoint, remote: Endpoint) -> SocketEntry | None:
        """Return the socket at `local` that would receive a packet from `remote`, which may be a listening socket.

        Raises OSError, also on a system without `sock_diag`.
        """
        if self._kernel is None:
            if not hasattr(socket, "AF_NETLINK"):
                raise OSError("this system has no netlink sockets")
            self._kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG)
        self._kernel.send(_encode_request(local, remote))
        reply = self._kernel.recv(1024, socket.MSG_DONTWAIT)  # The kernel replies within `send`.
        message_type, error_code = _ERROR.unpack_from(reply)
        if message_type == _SOCK_DIAG_BY_FAMILY:
            return SocketEntry(*_REPLY.unpack_from(reply))
        if error_code == -ENOENT:
            return None
        raise OSError(-error_code, os.strerror(-error_code))


def _encode_request(local: Endpoint, remote: Endpoint) -> bytes:
    family = socket.AF_INET6 if ":" in local[0] else socket.AF_INET
    return _REQUEST.pack(
        _REQUEST.size,
        _SOCK_DIAG_BY_FAMILY,
        _NLM_F_REQUEST,
        family,
        socket.IPPROTO_TCP,
        _ALL_STATES,
        local[1].to_bytes(2, "big"),
        remote[1].to_bytes(2, "big"),
        socket.inet_pton(family, local[0]),
        socket.inet_pton(family, remote[0]),
        _LOOPBACK_INTERFACE,
        _NO_COOKIE,
    )
