"""Keeps a Python process away from the ports on which the developer's own cluster may listen.

Every interpreter that a test starts imports this module, so it loads no other module and works with Python 3.8.
"""

from __future__ import annotations

import os
import sys

#: The guarded ports, separated by commas.
PORTS_VARIABLE = "PORT_GUARD_PORTS"
#: The network namespace of the test run. In a namespace that a test has created, all ports belong to that test.
NETWORK_VARIABLE = "PORT_GUARD_NETWORK"
#: The file that lists the refused calls, because the product handles a connection error without failing the test.
LOG_VARIABLE = "PORT_GUARD_LOG"


def read_network_namespace() -> str:
    try:
        return os.readlink("/proc/thread-self/ns/net")  # noqa: PTH115
    except OSError:
        return ""


def install_port_guard() -> None:
    """Refuse and log each use of a guarded port in this process."""
    if not os.environ.get(PORTS_VARIABLE):
        return
    ports = {int(port) for port in os.environ[PORTS_VARIABLE].split(",")}
    network = os.environ[NETWORK_VARIABLE]
    log_path = os.environ[LOG_VARIABLE]

    def check_event(event: str, arguments: tuple[object, ...]) -> None:
        if event not in {"socket.bind", "socket.connect"}:
            return
        address = arguments[1]
        if isinstance(address, tuple) and address[1] in ports and read_network_namespace() == network:
            # A pytest worker has the guard of its parent too, but reads only its own log.
            with open(os.environ.get(LOG_VARIABLE, log_path), "a") as log:  # noqa: PTH123
                log.write(f"{event} {address[0]}:{address[1]} in process {os.getpid()}\n")
            raise PermissionError(f"tests must not use the default port {address[1]}; use a port from free_ports")

    sys.addaudithook(check_event)
