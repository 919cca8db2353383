"""Runs real clusters of an earlier release and of this checkout, for benchmarks that compare the two in one run."""

from __future__ import annotations

import compileall
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx
import psutil

from tests.compat.upgrade import ROOT, unpack
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

RELEASE_COMMITS = {"0.4.0": "8a3e49f", "0.8.0": "282da93"}


class Release(NamedTuple):
    """A source tree that nodes and commands run from."""

    name: str
    tree: Path

    def install(self, node: NodeProcess) -> None:
        """Select the release through the node's working directory, where Python looks for modules first."""
        node.launcher = ("env", f"--chdir={self.tree}")
        node.environment = {**node.environment, "PYTHONPATH": str(self.tree)}

    def build_command(self, *arguments: str) -> list[str]:
        """Return the command that runs this release's command line."""
        launcher = ["env", f"--chdir={self.tree}", f"PYTHONPATH={self.tree}"]
        return [*launcher, sys.executable, "-m", "ringrift_cluster", *arguments]

    def compile_modules(self) -> None:
        """Write the bytecode that an installed release has. With PYTHONDONTWRITEBYTECODE, no import would write it."""
        for package in ("executors", "ringrift_cluster", "statemachine"):
            compileall.compile_dir(self.tree / package, quiet=1)


CURRENT = Release("current", ROOT)


@contextmanager
def unpack_baseline(version: str = "0.4.0") -> Iterator[Release]:
    """Extract an earlier release into a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="release-") as directory:
        yield Release(version, unpack(RELEASE_COMMITS[version], Path(directory, "tree")))


def alternate[T](releases: Sequence[T], rounds: int) -> Iterator[T]:
    """Yield each release once per round. The order is reversed after each round, so that no release is always first."""
    for number in range(rounds):
        yield from reversed(releases) if number % 2 else releases


@contextmanager
def run_cluster(
    release: Release,
    *,
    voters: int = 1,
    followers: int = 1,
    cpu_slots: int = 2,
    configure: Callable[[TestCluster], None] | None = None,
) -> Iterator[TestCluster]:
    """Run a new cluster in a temporary directory, and delete it afterwards. The nodes are v1, v2, ... and f1, f2, ...

    `configure` can change the nodes, for example their flags, before they start.
    """
    directory = Path(tempfile.mkdtemp(prefix="bench-"))
    cluster = TestCluster(directory, voters=voters, followers=followers, cpu_slots=cpu_slots)
    try:
        cluster.configure_nodes()
        if configure is not None:
            configure(cluster)
        for node in cluster.nodes.values():
            release.install(node)
            node.start()
        for node in cluster.nodes.values():
            wait_until(partial(_is_ready, node), f"{node.name} to be ready", 120.0)
        yield cluster
    finally:
        cluster.stop()
        shutil.rmtree(directory, ignore_errors=True)


def _is_ready(node: NodeProcess) -> bool:
    # A new cluster is ready a moment before its leader raises the feature level to the highest that it supports.
    status = node.get("/status")
    return bool(status["ready"] and status["feature_level"] > 1)


def measure_cpu_s(node: NodeProcess) -> float:
    """Return the CPU time that the node's process has used, without its jobs."""
    assert node.process is not None
    times = psutil.Process(node.process.pid).cpu_times()
    return float(times.user + times.system)


def read_metric(node: NodeProcess, name: str) -> float:
    """Return the sum of a metric's samples, such as those of `ringrift_raft_fsync_max_seconds`."""
    response = httpx.get(f"{node.url}/metrics", headers=node.headers, timeout=30.0, verify=node.trust or False)
    samples = [
        line for line in response.raise_for_status().text.splitlines() if line.startswith((f"{name} ", f"{name}{{"))
    ]
    assert samples, f"{node.name} has no metric {name}"
    return sum(float(sample.rpartition(" ")[2]) for sample in samples)
