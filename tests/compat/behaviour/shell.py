"""A shell whose `ringrift-node` and `python` belong to one source tree, connected to nodes of another."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.compat.upgrade import ROOT
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import TIMEOUT_SCALE, wait_until

DIRECTORY = Path(__file__).parent
COMMAND_TIMEOUT_S = 120 * TIMEOUT_SCALE
#: These values keep the user and the GPUs of the machine out of the recordings.
FIXED_VARIABLES = {"USER": "operator", "SUDO_USER": "operator", "CUDA_VISIBLE_DEVICES": ""}


def _build_tree_variables(tree: Path) -> dict[str, str]:
    # The inherited path has the port guard of the tests.
    python_path = os.pathsep.join(filter(None, [str(tree), os.environ.get("PYTHONPATH")]))
    return {**FIXED_VARIABLES, "PYTHONPATH": python_path}


@contextmanager
def serve_client(tree: Path) -> Iterator[dict[str, str]]:
    """Yield the environment in which a shell uses the command line and the Python client of a source tree."""
    environment = {**os.environ, **_build_tree_variables(tree)}
    program = str(DIRECTORY / "command_server.py")
    with tempfile.TemporaryDirectory() as directory:
        address = f"{directory}/socket"
        launcher = Path(directory, "ringrift-node")
        request_command = shlex.join([sys.executable, "-I", "-S", program, "run", address])
        launcher.write_text(f'#!/bin/sh\nexec {request_command} "$@"\n')
        launcher.chmod(0o755)
        environment["PATH"] = os.pathsep.join([directory, str(Path(sys.executable).parent), environment["PATH"]])
        command = [sys.executable, "-P", program, "serve", address]
        with subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        ) as server:
            try:
                assert server.stdout is not None
                assert server.stdout.readline() == b"ready\n", f"the command line of {tree} cannot be imported"
                yield environment
            finally:
                os.killpg(server.pid, signal.SIGKILL)


def _is_at_newest_level(node: NodeProcess, node_count: int) -> bool:
    status = node.get("/status")
    peers = node.get("/state/dump?table=peers")["tables"]["peers"]
    supported_level = peers[node.name]["facts"]["feature_level"]
    return bool(status["ready"] and len(peers) == node_count and status["feature_level"] == supported_level)


def _has_all_node_tokens(cluster: TestCluster) -> bool:
    """Each node registers its token in the background, possibly after it has joined."""
    tokens = cluster.nodes["v1"].get("/state/dump?table=tokens")["tables"]["tokens"]
    return all(f"node:{name}" in tokens for name in cluster.nodes)


@contextmanager
def run_cluster(
    tree: Path, directory: Path, voters: int = 1, followers: int = 0, cpu_slots: int = 0, tokens: int = 0
) -> Iterator[TestCluster]:
    """Run a new cluster from a source tree. Each node has `cpu_slots`, and requires tokens if `tokens` is 1."""
    directory.mkdir(parents=True)
    cluster = TestCluster(directory, voters, followers, token="root-token-of-the-test-cluster-0123" if tokens else "")
    cluster.configure_nodes()
    try:
        for node in cluster.nodes.values():
            node.cpu_slots = cpu_slots
            node.flags += ("--gpus", "none", "--disk-floor-gib", "0")
            node.environment = _build_tree_variables(tree)
            if tree != ROOT:
                node.launcher = ("env", "-C", str(tree))
            node.start()
        for node in cluster.nodes.values():
            wait_until(partial(_is_at_newest_level, node, len(cluster.nodes)), f"{node.name} to be ready", 90.0)
        if tokens:
            wait_until(partial(_has_all_node_tokens, cluster), "the tokens of the nodes", 90.0)
        yield cluster
    finally:
        cluster.stop()


@dataclass(frozen=True)
class Shell:
    home: Path
    environment: dict[str, str]

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command without a terminal, as a script does."""
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", f". ./functions.sh; {command}"],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=COMMAND_TIMEOUT_S,
        )


def create_shell(client_environment: dict[str, str], cluster: TestCluster) -> Shell:
    """Return a shell that is connected to the cluster, and whose home directory has a copy of `files/`."""
    home = cluster.folder / "home"
    if not home.exists():
        shutil.copytree(DIRECTORY / "files", home, ignore=shutil.ignore_patterns("__pycache__"))
    environment = {**client_environment, "HOME": str(home), "RINGRIFT_API": cluster.nodes["v1"].url}
    environment.update({f"{name.upper()}_URL": node.url for name, node in cluster.nodes.items()})
    if cluster.token:
        environment["RINGRIFT_AUTH_TOKEN"] = cluster.token
    return Shell(home, environment)
