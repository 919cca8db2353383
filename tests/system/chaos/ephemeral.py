"""The ephemeral nodes of the chaos scenario, which end with or without notice and return with empty disks."""

from __future__ import annotations

import contextlib
import hashlib
import shutil
import signal
from collections.abc import Mapping
from typing import Any

import httpx
import psutil

from tests.support.node_processes import NodeProcess, TestCluster, free_ports


class EphemeralNodes:
    def __init__(self, cluster: TestCluster, count: int) -> None:
        """Lay out the nodes. They are not in `cluster.nodes`, so the faults of permanent nodes spare them."""
        self._cluster = cluster
        members, flags = cluster.nodes["v1"].cluster, ("--ephemeral", "--handover-s", "10")
        self.nodes = [
            NodeProcess(
                f"e{n}",
                members,
                port,
                cluster.folder / f"e{n}",
                "follower",
                2,
                flags,
                log_file=cluster.folder / f"e{n}.log",
            )
            for n, port in enumerate(free_ports(count), 1)
        ]

    def working(self) -> list[NodeProcess]:
        """Return the nodes that have started a job on their current disk, so that a fault has something to lose."""
        return [node for node in self.nodes if node.alive and any(node.folder.glob("jobs/*"))]

    def replace_ended(self) -> list[str]:
        """Start each node that is not running with an empty disk, and return the names of these nodes."""
        ended = [node for node in self.nodes if not node.alive]
        for node in ended:
            self.destroy(node)
            node.start()
        return [node.name for node in ended]

    def give_notice(self, node: NodeProcess, number: signal.Signals) -> None:
        assert node.process is not None
        node.process.send_signal(number)

    def destroy(self, node: NodeProcess) -> None:
        """Kill the node and all of its jobs, as the loss of a container does, and delete its disk."""
        if node.alive:
            node.kill()
        prefix = f"{node.folder}/"
        while victims := [
            process
            for process in psutil.process_iter(["environ"])
            if any(
                name.startswith("RINGRIFT_") and value.startswith(prefix)
                for name, value in (process.info["environ"] or {}).items()
            )
        ]:
            for process in victims:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
        shutil.rmtree(node.folder, ignore_errors=True)

    def lost_results(self, artifacts: Mapping[str, Mapping[str, Any]]) -> list[str]:
        """Report the files that no permanent node is both listed as holding and able to serve intact."""

        def serves(name: str, digest: str) -> bool:
            node = self._cluster.nodes.get(name)
            content = http.get(f"{node.url}/artifacts/{digest}").content if node else b""
            return hashlib.sha256(content).hexdigest() == digest

        with httpx.Client(trust_env=False) as http:
            return [
                f"the output {digest[:12]} of {row['job']} is lost; holders: {row['holders']}"
                for digest, row in artifacts.items()
                if not any(serves(name, digest) for name in row["holders"])
            ]
