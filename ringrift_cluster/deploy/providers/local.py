"""An autoscaling provider for testing that starts follower nodes on the local machine.

    ringrift-node settings set autoscaling '{"enabled": true, "provider": [
      "{python}", "-m", "ringrift_cluster.deploy.providers.local"]}'

Each "machine" is a process with its own directory under RINGRIFT_LOCAL_MACHINES (default:
~/.local/state/ringrift-machines). All voters must also run on the local machine, because the current leader runs
the provider locally.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

ROOT = Path(os.environ.get("RINGRIFT_LOCAL_MACHINES", "~/.local/state/ringrift-machines")).expanduser()
TYPES = [
    {"type": "local-1", "price_per_hour": 0, "cpu_slots": 1, "ram_gb": 2},
    {"type": "local-2", "price_per_hour": 0, "cpu_slots": 2, "ram_gb": 4},
]
STOP_TIMEOUT_S = 30.0


def find_running_node_pid(folder: Path) -> int:
    """Return the PID of the node that runs in `folder`, or 0 if the node is not running."""
    try:
        pid = int((folder / "pid").read_text())
        # Check the command line, because the PID may have been reused by another process.
        return pid if os.fsencode(folder) in Path(f"/proc/{pid}/cmdline").read_bytes() else 0
    except (OSError, ValueError):
        return 0


def build_machine_record(folder: Path) -> dict[str, str]:
    """Return the machine record. Its address is empty because there is no SSH server, so `fleet update` skips it."""
    return {"name": folder.name, "id": folder.name, "address": ""}


def create_machine(request: dict[str, Any]) -> dict[str, str]:
    """Start a follower node, unless a node with the requested name is already running."""
    folder = ROOT / request["name"]
    if find_running_node_pid(folder):
        return build_machine_record(folder)
    slots = next(spec["cpu_slots"] for spec in TYPES if spec["type"] == request["type"])
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    settings = ["--node-id", request["name"], "--role", "follower", "--cpu-slots", str(slots), "--port", str(port)]
    settings += ["--data-dir", str(folder / "data"), "--cluster", ",".join(request["cluster"])]
    for option, text in (("--join-token-file", request["join_token"]), ("--tls-ca", request["tls_ca"])):
        if text:
            path = folder / option.strip("-")
            path.touch(mode=0o600)
            path.write_text(text)
            settings += [option, str(path)]
    with (folder / "log").open("ab") as log:
        node = subprocess.Popen(
            [sys.executable, "-m", "ringrift_cluster", "serve", *settings],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    (folder / "pid").write_text(str(node.pid))
    return build_machine_record(folder)


def destroy_machine(machine: dict[str, str]) -> None:
    """Stop a follower node and delete its directory."""
    folder = ROOT / machine["name"]
    if pid := find_running_node_pid(folder):
        os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + STOP_TIMEOUT_S
        while find_running_node_pid(folder):
            if time.monotonic() > deadline:
                os.kill(pid, signal.SIGKILL)
            time.sleep(0.1)
    shutil.rmtree(folder, ignore_errors=True)


def main(verb: str) -> None:
    response: object = None
    if verb == "types":
        response = TYPES
    elif verb == "list":
        response = [build_machine_record(folder) for folder in sorted(ROOT.glob("*/")) if find_running_node_pid(folder)]
    elif verb == "create":
        response = create_machine(json.load(sys.stdin))
    elif verb == "destroy":
        destroy_machine(json.load(sys.stdin))
    else:
        sys.exit(f"unknown command {verb!r}; expected types, list, create or destroy")
    json.dump(response, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) > 1 else "")
