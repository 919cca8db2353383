"""TCP options and statistics for slow and distant links. Each is optional, because kernels and sandboxes differ."""

from __future__ import annotations

import contextlib
import socket
import ssl
import struct
import sys

import httpx

#: CUBIC, the usual default, takes every lost packet for congestion, and uses a fraction of a long, lossy link.
CONGESTION_CONTROL = b"bbr"
#: The kernel otherwise buffers megabytes. A slow upload then appears to stand still, and times out while they drain.
MAX_UNSENT_BYTES = 128 * 1024
#: An idle connection outlasts the interval between heartbeats, because a new one costs two round trips. The value is
#: below `ConnectionLimits.idle_s`, so that the server does not close a connection while a request is on its way.
KEEPALIVE_S = 50.0
#: The kernel closes an idle connection to a lost machine after nine seconds, so only a request that starts within that
#: time can wait for its whole timeout. The probes also preserve the mapping of a NAT router.
PROBE_OPTIONS = {"TCP_KEEPIDLE": 3, "TCP_KEEPINTVL": 2, "TCP_KEEPCNT": 3}
#: Python builds for old C libraries, such as conda-forge's, lack this constant although the kernel has the option.
_MISSING_CONSTANTS = {"TCP_NOTSENT_LOWAT": 25} if sys.platform == "linux" else {}
#: The field `tcpi_bytes_acked` of Linux's `struct tcp_info`.
_BYTES_ACKED = struct.Struct("=120xQ")


def create_node_transport(verify: ssl.SSLContext | bool) -> httpx.AsyncHTTPTransport:
    """Return the connection pool for a node's requests to other nodes."""
    limits = httpx.Limits(max_connections=256, max_keepalive_connections=64, keepalive_expiry=KEEPALIVE_S)
    wanted_options = {"TCP_CONGESTION": CONGESTION_CONTROL, "TCP_NOTSENT_LOWAT": struct.pack("i", MAX_UNSENT_BYTES)}
    wanted_options |= {name: struct.pack("i", value) for name, value in PROBE_OPTIONS.items()}
    # httpx fails a connection if the kernel rejects one of its options.
    with socket.socket() as probe:
        options = [
            (socket.IPPROTO_TCP, get_option_number(name), value)
            for name, value in wanted_options.items()
            if _try_set_option(probe, name, value)
        ]
    options.append((socket.SOL_SOCKET, socket.SO_KEEPALIVE, struct.pack("i", 1)))
    return httpx.AsyncHTTPTransport(verify=verify, trust_env=False, limits=limits, socket_options=options)


def select_congestion_control(tcp_socket: socket.socket) -> None:
    """Select BBR if the kernel permits it. Accepted connections inherit the choice of their listening socket."""
    _try_set_option(tcp_socket, "TCP_CONGESTION", CONGESTION_CONTROL)


def limit_unsent_bytes(tcp_socket: socket.socket) -> None:
    """Apply `MAX_UNSENT_BYTES`. Accepted connections inherit the limit of their listening socket."""
    _try_set_option(tcp_socket, "TCP_NOTSENT_LOWAT", struct.pack("i", MAX_UNSENT_BYTES))


def get_option_number(name: str) -> int:
    """Return the number of a TCP option. Raises AttributeError if the system does not have the option."""
    return _MISSING_CONSTANTS.get(name) or int(getattr(socket, name))


def _try_set_option(tcp_socket: socket.socket, name: str, value: bytes) -> bool:
    try:
        tcp_socket.setsockopt(socket.IPPROTO_TCP, get_option_number(name), value)
    except AttributeError, OSError:
        return False
    return True


def count_acknowledged_bytes(tcp_socket: socket.socket | None) -> int:
    """Return the number of bytes that the other end has received, or 0 if the system does not report that number."""
    if sys.platform == "linux" and tcp_socket is not None:
        with contextlib.suppress(OSError, struct.error):
            statistics = tcp_socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_ACKED.size)
            return int(_BYTES_ACKED.unpack(statistics)[0])
    return 0
