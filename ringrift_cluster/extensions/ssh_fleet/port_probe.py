"""The remote program that tests the ports of a future voter. It uses only the standard library.

A firewall may reject a connection just as a port without a listener does, so the program listens in place of the node.
It answers requests until its input ends.
"""

from __future__ import annotations

import io
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

from ringrift_cluster.fleet.node_service import handle_request

CONNECT_TIMEOUT_S = 5.0
#: The program frees the ports after this time, even if the end of the SSH connection goes unnoticed.
LIFETIME_S = 300


def _find_connection_error(host: str, port: int) -> str:
    try:
        socket.create_connection((host, port), CONNECT_TIMEOUT_S).close()
    except OSError as error:
        return error.strerror or str(error)
    return ""


def find_connection_errors(addresses: Sequence[Sequence[Any]]) -> list[str]:
    """Connect to each (host, port) pair. Return the errors in the same order, with an empty string for a success."""
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(lambda address: _find_connection_error(*address), addresses))


def _listen_on_ports(listeners: ExitStack, bind: str, ports: Sequence[int]) -> list[int]:
    """Return the ports that now have a listener. The installation reports why any other port is unavailable."""
    bound_ports = []
    for port in ports:
        with suppress(OSError):
            family, _, _, _, address = socket.getaddrinfo(bind, port, type=socket.SOCK_STREAM)[0]
            is_dual_stack = bind == "::" and socket.has_dualstack_ipv6()
            listeners.enter_context(socket.create_server(address, family=family, dualstack_ipv6=is_dual_stack))
            bound_ports.append(port)
    return bound_ports


def main(stream: io.BufferedReader) -> None:
    """Handle the requests `listen` and `connect` in a stream, and print the responses."""
    signal.alarm(LIFETIME_S)
    with ExitStack() as listeners:

        def dispatch_request(files: Mapping[str, bytes], op: str, **fields: Any) -> dict[str, Any]:
            if op == "listen":
                return {"ports": _listen_on_ports(listeners, **fields)}
            return {"errors": find_connection_errors(**fields)}

        while stream.peek(1):
            handle_request(stream, dispatch_request)
            sys.stdout.flush()
