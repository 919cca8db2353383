"""Entry point of `ringrift-node`, which checks for package name conflicts and then runs the command."""

from __future__ import annotations

import gc
import importlib.util
import os
import signal
import sys
from pathlib import Path

from ringrift_cluster import __version__

#: Packages of this project whose names other distributions also use.
PACKAGES = ("statemachine", "executors")


def find_conflicting_package_path(home: Path, name: str) -> str | None:
    """Return the path from which package `name` is imported if that path is outside `home`, otherwise None."""
    spec = importlib.util.find_spec(name)
    if spec is None:
        return "nowhere"
    origin = spec.origin or next(iter(spec.submodule_search_locations or ()), "")
    return None if Path(origin).resolve().is_relative_to(home.resolve() / name) else origin


def main() -> None:
    """Check that `statemachine` and `executors` come from this distribution, then run the command line."""
    if "serve" in sys.argv[1:2]:
        # A node must keep running when its terminal closes. SIG_IGN is avoided because jobs would inherit it.
        signal.signal(signal.SIGHUP, lambda *_: None)
        if os.getpid() == 1:
            from ringrift_cluster.node.container_init import fork_under_minimal_init

            fork_under_minimal_init()
    home = Path(__file__).parents[2]
    for name in PACKAGES:
        origin = find_conflicting_package_path(home, name)
        if origin is not None:
            sys.stderr.write(
                f"ringrift-node: the package {name!r} is imported from {origin} instead of {home / name}, because"
                " another distribution uses the same name. Uninstall that distribution, or install ringrift-cluster"
                " into its own virtual environment.\n"
            )
            raise SystemExit(2)
    if sys.argv[1:] == ["--version"]:
        # Scripts query the version often, so print it without importing the commands.
        sys.stdout.write(f"ringrift-cluster {__version__}\n")
        return
    # httpx imports its own CLI, with rich and pygments, if they are installed. That would cost each node 6 MB.
    sys.modules["httpx._main"] = None  # type: ignore[assignment]
    # Imports create only long-lived objects, so garbage collection is disabled until the command runs.
    gc.disable()
    from ringrift_cluster.cli.app import run_command_line

    try:
        run_command_line()
    except RuntimeError as error:
        # `Path.expanduser` raises this error.
        if "home directory" not in str(error):
            raise
        sys.stderr.write(
            "ringrift-node: cannot expand ~ in a path, because this user has no home directory; use an absolute path.\n"
        )
        raise SystemExit(2) from None
