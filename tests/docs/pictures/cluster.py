"""A local cluster of three voters and two followers, whose data is kept between runs."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psutil
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.extensions.demo.cluster import DemoClusterLayout, NodeProcesses, load_or_create_cluster_layout
from tests.support.waiting import wait_until

VOTERS = 3
FOLLOWERS = 2


@dataclass(frozen=True)
class LocalCluster:
    nodes: NodeProcesses
    url: str
    client: Client

    def run_command(self, *words: str) -> None:
        """Run a `ringrift-node` command. Changes are recorded without the name of this machine's user."""
        environment = {"RINGRIFT_API": self.url, "USER": None, "SUDO_USER": None}
        result = CliRunner().invoke(app, words, env=environment, catch_exceptions=False)
        if result.exit_code:
            raise RuntimeError(f"`ringrift-node {' '.join(words)}` exited with {result.exit_code}:\n{result.output}")

    def count_active_jobs(self) -> int:
        return self.client.jobs().active_total

    @contextlib.contextmanager
    def suspend_workloads(self) -> Iterator[None]:
        """Suspend the programs of the running jobs, so that all pictures show the same state of the pipeline."""
        workloads = self._find_workloads()
        for process in workloads:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.suspend()
        try:
            yield
        finally:
            for process in workloads:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.resume()

    def _find_workloads(self) -> list[psutil.Process]:
        workloads = []
        for name in self.nodes.plan.node_names:
            for process in psutil.Process(self.nodes.node_pid(name)).children(recursive=True):
                with contextlib.suppress(psutil.NoSuchProcess):
                    if any(word.startswith("executors.workloads.") for word in process.cmdline()):
                        workloads.append(process)
        return workloads


@contextlib.contextmanager
def run_cluster(folder: Path, base_port: int, cpu_slots: int) -> Iterator[LocalCluster]:
    """Start the cluster in `folder`, or create it there. An existing cluster keeps its ports."""
    layout = load_or_create_cluster_layout(folder, DemoClusterLayout(base_port, VOTERS, FOLLOWERS), fresh=False)
    # The nodes and commands must not use the credentials of the user's own cluster.
    os.environ["RINGRIFT_HOME"] = str(folder / "home")
    nodes = NodeProcesses(layout, folder, cpu_slots)
    url = layout.node_url(layout.node_names[0])
    nodes.start()
    try:
        with Client(url) as client:

            def are_all_nodes_ready() -> bool:
                for name in layout.node_names:
                    with Client(layout.node_url(name)) as node_client:
                        status = node_client.status()
                        # The agent of a copied data directory waits before it joins, and has an alert until then.
                        if not (status.leader_id and status.managers.job_manager.healthy):
                            return False
                return client.status().alive_peers == len(layout.node_names)

            wait_until(are_all_nodes_ready, "all nodes to join", 180, interval_s=1, retry_on=(ClientError,))
            yield LocalCluster(nodes, url, client)
    finally:
        nodes.stop()
        nodes.terminate_job_processes()
