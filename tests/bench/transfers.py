"""Benchmarks file transfers on loopback: python -m tests.bench.transfers [--mib N] [--nodes N] [--rounds N]

`rate`: one verified download of a large file from a process that serves it like a node, alternating with `curl |
sha256sum` from the same server. Also reports the CPU time of the downloading side.

`fleet`: many nodes download one file concurrently. Reports the number of full copies sent by the source, and the
maximum sent by any node.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import resource
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx

from executors.jobs.logs import JobLogReader
from executors.storage.fetch import ArtifactDownloader
from executors.storage.store import BlobStore
from ringrift_cluster.api.context import NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.connections.limits import ConnectionLimits, ConnectionTracker
from ringrift_cluster.node import interpreter_tuning
from ringrift_cluster.protocol.status import AgentStatus
from statemachine.queries import ResolvedInput
from tests.ringrift_cluster.api.conftest import DirectHeartbeats
from tests.support.extensions import EXTENSION_PARTS
from tests.support.memory_replica import MemoryReplica
from tests.support.storage_nodes import run_storage_maintenance, serve_storage_nodes

MIB = 1 << 20


def serve(root: Path, listener: socket.socket) -> None:
    """Serve a store over HTTP as a node does."""
    replica = MemoryReplica("a")
    services = Services(
        replica=replica,
        extensions=EXTENSION_PARTS,
        heartbeats=DirectHeartbeats(replica),
        agent=lambda: AgentStatus(healthy=True),
        files=NodeFileServices(BlobStore(root), JobLogReader(root)),
        process=NodeProcessControl(lambda order: None),
    )
    interpreter_tuning.tune_interpreter()
    server = create_http_server(services, ConnectionTracker(ConnectionLimits()), None)
    asyncio.run(server.serve(sockets=[listener]))


@contextlib.contextmanager
def holder(root: Path) -> Iterator[str]:
    """Start a process that serves the store at `root` and yield its address."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "tests.bench.transfers", "--serve", str(root), str(listener.fileno())]
        process = subprocess.Popen(command, pass_fds=[listener.fileno()])
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    try:
        subprocess.run(["curl", "-s", "--retry", "30", "--retry-connrefused", f"{url}/health"], check=True, stdout=-3)
        yield url
    finally:
        process.terminate()
        process.wait()


def made(blobs: BlobStore, size: int) -> str:
    writer = blobs.writer()
    for _ in range(size // MIB):
        writer.write(os.urandom(MIB))
    return writer.commit()


def by_curl(url: str, digest: str) -> float:
    began = time.perf_counter()
    line = f"curl -s {url}/artifacts/{digest} | sha256sum"
    said = subprocess.run(["sh", "-c", line], check=True, stdout=subprocess.PIPE, text=True).stdout
    assert said.split()[0] == digest
    return time.perf_counter() - began


async def by_fetch(url: str, digest: str, size: int, root: Path) -> float:
    with ThreadPoolExecutor(4) as pool:
        async with httpx.AsyncClient(timeout=30) as http:
            transfers = ArtifactDownloader(BlobStore(root, pool), http, "b")
            item = ResolvedInput("", digest, size, (("a", url),))

            async def again() -> ResolvedInput:
                return item

            began = time.perf_counter()
            await transfers.fetch(item, again)
            return time.perf_counter() - began


def cpu_s() -> float:
    own = resource.getrusage(resource.RUSAGE_SELF)
    return own.ru_utime + own.ru_stime


def rate(root: Path, size: int, rounds: int) -> None:
    digest = made(BlobStore(root / "a"), size)
    curl, fetch, spent = [], [], []
    with holder(root / "a") as url:
        for _ in range(rounds):
            curl.append(by_curl(url, digest))
            before = cpu_s()
            fetch.append(asyncio.run(by_fetch(url, digest, size, root / "b")))
            spent.append(cpu_s() - before)
            shutil.rmtree(root / "b")
    for name, took in (("curl | sha256sum", curl), ("verified fetch", fetch)):
        ordered = sorted(took)
        median = statistics.median(ordered)
        print(f"{name:<18} {size / MIB / median:7.0f} MiB/s median, {size / MIB / ordered[0]:.0f} best of {rounds}")
    print(f"{'ratio':<18} {statistics.median(curl) / statistics.median(fetch) * 100:7.0f} % of the medians")
    print(f"{'fetching side':<18} {statistics.median(spent) * 1e9 / size:7.2f} ns of CPU a byte, hashing included")


async def fleet(root: Path, size: int, count: int) -> None:
    async with serve_storage_nodes(root) as made:
        source = made.node("source")
        nodes = [made.node(f"n{i}") for i in range(count)]
        digest = source.create_artifact(os.urandom(size), "model")
        made.set_artifact_rules('{"copies": {"default": 0, "model": 0}}')
        began = time.perf_counter()
        async with run_storage_maintenance(*nodes):
            await asyncio.gather(*(node.fetch(digest) for node in nodes))
        took = time.perf_counter() - began
        sent = {node.name: node.services.files.gate.sent_bytes / size for node in (source, *nodes)}
    print(
        f"{count} nodes, {size / MIB:.0f} MiB each in {took:.1f} s: the source sent {sent['source']:.2f} copies, "
        f"nobody more than {max(sent.values()):.2f}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=300)
    parser.add_argument("--nodes", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--serve", nargs=2, metavar=("STORE", "FD"), help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.serve:
        serve(Path(chosen.serve[0]), socket.socket(fileno=int(chosen.serve[1])))
        return
    with tempfile.TemporaryDirectory() as folder:
        rate(Path(folder), chosen.mib * MIB, chosen.rounds)
        asyncio.run(fleet(Path(folder) / "fleet", max(chosen.mib // 30, 1) * MIB, chosen.nodes))


if __name__ == "__main__":
    main()
