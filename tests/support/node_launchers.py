"""Values for `NodeProcess.launcher` that change a node's process in ways for which the product has no setting."""

from __future__ import annotations

import errno
import socket
import sys
from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import Any


def build_launcher(change: Callable[..., None], *arguments: object) -> tuple[str, ...]:
    """Return a launcher that calls a function of this module with literal arguments, and then runs the node."""
    code = f"import {__name__} as launchers; launchers.{change.__name__}(*{arguments!r}); launchers.run_node()"
    return sys.executable, "-c", code


def run_node() -> None:
    from ringrift_cluster.cli.main import main

    del sys.argv[: sys.argv.index("ringrift_cluster")]
    main()


def set_idle_timeout(idle_s: float) -> None:
    """Change the time after which the node closes an idle HTTP connection."""
    from ringrift_cluster.node import parts

    parts.ConnectionLimits = partial(parts.ConnectionLimits, idle_s=idle_s)


def allow_connections_only_to(*addresses: tuple[str, int]) -> None:
    """Make all other hosts and ports unreachable for the node."""
    hosts = {None, *(host for host, _ in addresses)}

    def check_destination(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "socket.getaddrinfo" and arguments[0] not in hosts:
            raise socket.gaierror(socket.EAI_NONAME, f"{arguments[0]!r} is not a host of this test")
        if event == "socket.connect" and isinstance(arguments[1], tuple) and arguments[1] not in addresses:
            raise OSError(errno.ENETUNREACH, f"{arguments[1]} is not an address of this test")

    sys.addaudithook(check_destination)


def remove_extensions() -> None:
    """Empty the list of optional features, and make every import of their code fail."""
    import ringrift_cluster.extensions

    ringrift_cluster.extensions.__path__ = []
    registry = sys.modules["ringrift_cluster.extensions.registry"] = ModuleType("registry")
    registry.EXTENSIONS = ()
    sys.modules["executors.game_rules"] = sys.modules["executors.workloads"] = None
