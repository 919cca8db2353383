"""Measures memory growth and stalls of the Raft log with a large file: python -m tests.bench.large_files [OPTIONS]

In each round, a new cluster of release 0.4.0 and a new cluster of this checkout receive the file twice: by a fetch and
by a push. The last cluster of this checkout then runs the other operations. This needs Linux, and four times the file's
size in TMPDIR, which must be on a disk.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import statistics
import tempfile
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import httpx
import msgspec

from executors.storage.durable_files import sync_descriptor
from executors.storage.paced_writes import open_paced
from ringrift_cluster.security.secret_text import generate_secret
from ringrift_cluster.security.tls import client_context
from statemachine.commands import encode_command
from statemachine.commands.work import AddWork
from statemachine.schema.artifacts import STORE
from tests.bench import releases
from tests.bench.large_files_operations import Operations, SourceFile
from tests.bench.releases import CURRENT, Release
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.pki import Authority

MIB = 1 << 20
#: The pause between two writes of the client that keeps the Raft log busy.
WRITE_PAUSE_S = 0.05


@dataclass
class Measurement:
    duration_s: float
    #: The largest growth of a node's resident memory.
    growth_bytes: int
    slowest_write_s: float


@dataclass
class Round:
    """The results of one cluster."""

    operations: dict[str, Measurement] = field(default_factory=dict)
    command_peaks: dict[str, int] = field(default_factory=dict)
    #: The longest sync of the Raft log on the receiving voter, and the number of elections, during the fetch and push.
    longest_sync_s: float = 0.0
    elections: int = 0
    #: The largest growth of a node's resident memory from its start to its peak, over all operations.
    total_growth_bytes: int = 0


def create_source_file(path: Path, size_mib: int) -> SourceFile:
    checksum, block = hashlib.sha256(), os.urandom(MIB - 16)
    with open_paced(path) as file:
        for _ in range(size_mib):
            data = os.urandom(16) + block
            checksum.update(data)
            file.write(data)
        file.flush()
        sync_descriptor(file.fileno())
    return SourceFile(path, checksum.hexdigest(), size_mib * MIB)


def read_memory_bytes(node: NodeProcess, name: str) -> int:
    assert node.process is not None
    match = re.search(rf"{name}:\s+(\d+) kB", Path(f"/proc/{node.process.pid}/status").read_text())
    assert match is not None
    return int(match[1]) * 1024


def reset_peak_memory(node: NodeProcess) -> int:
    """Set a node's peak of resident memory to the current value, and return that value."""
    assert node.process is not None
    Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    return read_memory_bytes(node, "VmRSS")


def measure_slowest_write_s(node: NodeProcess, stop: threading.Event) -> float:
    # Repeating one item writes to the log without enlarging the state.
    body = msgspec.msgpack.encode([encode_command(AddWork("probe", "probe"))])
    slowest_s = 0.0
    with httpx.Client(headers=node.headers, verify=node.trust or False, timeout=60.0) as http:
        while not stop.wait(WRITE_PAUSE_S):
            started_s = time.perf_counter()
            response = http.post(f"{node.url}/propose", content=body, headers={"content-type": "application/msgpack"})
            # A write that fails with 5xx during an election counts with the time that it took.
            assert not response.is_client_error, response.text
            slowest_s = max(slowest_s, time.perf_counter() - started_s)
    return slowest_s


class Recorder:
    """Measures the operations of one cluster."""

    def __init__(self, cluster: TestCluster) -> None:
        self.round = Round()
        self._nodes = list(cluster.nodes.values())
        self._idle_bytes = [reset_peak_memory(node) for node in self._nodes]

    @contextmanager
    def measure(self, operation: str) -> Iterator[None]:
        start_bytes = [reset_peak_memory(node) for node in self._nodes]
        started_s, stop = time.perf_counter(), threading.Event()
        with ThreadPoolExecutor(1) as pool:
            slowest_write = pool.submit(measure_slowest_write_s, self._nodes[0], stop)
            try:
                yield
            finally:
                stop.set()
        peak_bytes = [read_memory_bytes(node, "VmHWM") for node in self._nodes]
        growth_bytes = max(peak - start for peak, start in zip(peak_bytes, start_bytes, strict=True))
        total_bytes = max(peak - idle for peak, idle in zip(peak_bytes, self._idle_bytes, strict=True))
        self.round.total_growth_bytes = max(self.round.total_growth_bytes, total_bytes)
        duration_s = time.perf_counter() - started_s
        print(f"  {operation}: {duration_s:.1f} s, {growth_bytes / MIB:.0f} MiB", flush=True)
        self.round.operations[operation] = Measurement(duration_s, growth_bytes, slowest_write.result())


def configure_nodes(cluster: TestCluster, options: argparse.Namespace, bucket: str = "") -> None:
    nodes = cluster.nodes
    nodes["v1"].cpu_slots = 1
    nodes["v1"].flags += ("--labels", "storage")
    if bucket:
        nodes["v1"].flags += ("--object-store", f"s3://{bucket}", "--object-store-endpoint", options.bucket_endpoint)
        nodes["v1"].flags += ("--object-store-credentials-file", str(options.bucket_credentials))
    else:
        # Nothing listens on the advertised port, so f1 behaves like a node behind NAT.
        nodes["f1"].flags += ("--advertise-port", str(free_ports(1)[0]))
    if not options.tls:
        return
    authority, token = Authority(cluster.folder / "pki"), generate_secret()
    token_file = cluster.folder / "token"
    token_file.touch(0o600)
    token_file.write_text(token)
    for node in nodes.values():
        files = authority.issue(node.name, voter=node.role == "voter")
        node.flags += ("--tls-cert", str(files.cert), "--tls-key", str(files.key), "--tls-ca", str(files.ca))
        node.flags += ("--auth-token-file", str(token_file))
        node.token, node.trust = token, client_context(authority.ca)


def count_elections(cluster: TestCluster) -> int:
    voters = [node for node in cluster.nodes.values() if node.role == "voter"]
    return int(sum(releases.read_metric(voter, "ringrift_raft_elections_total") for voter in voters))


def run_round(release: Release, source: SourceFile, options: argparse.Namespace, *, all_operations: bool) -> Round:
    with releases.run_cluster(release, voters=3, configure=partial(configure_nodes, options=options)) as cluster:
        secrets = {
            "RINGRIFT_TLS_CA": str(cluster.folder / "pki/ca.crt"),
            "RINGRIFT_AUTH_TOKEN": cluster.nodes["v1"].token,
        }
        recorder = Recorder(cluster)
        operations = Operations(release, cluster, source, recorder.measure, secrets if options.tls else {})
        result, elections = recorder.round, count_elections(cluster)
        operations.fetch()
        operations.push()
        result.longest_sync_s = releases.read_metric(cluster.nodes["v1"], "ringrift_raft_fsync_max_seconds")
        result.elections = count_elections(cluster) - elections
        print(
            f"{release.name}: longest sync {result.longest_sync_s * 1000:.0f} ms, elections {result.elections}",
            flush=True,
        )
        operations.delete()
        if all_operations:
            operations.run_jobs()
            operations.run_commands()
            operations.replicate_checkpoint()
        result.command_peaks = operations.command_peaks
        return result


def measure_bucket(source: SourceFile, options: argparse.Namespace) -> dict[str, Measurement]:
    """Use a separate cluster, because the bucket would also receive the files of the other operations."""
    bucket = f"{options.bucket}/bench-{uuid.uuid4().hex}"
    configure = partial(configure_nodes, options=options, bucket=bucket)
    with releases.run_cluster(CURRENT, followers=0, configure=configure) as cluster:
        recorder = Recorder(cluster)
        Operations(CURRENT, cluster, source, recorder.measure).copy_through_bucket(STORE + bucket)
        return recorder.round.operations


def print_operations(release: Release, rounds: list[Round]) -> None:
    for name in rounds[-1].operations:
        measurements = [result.operations[name] for result in rounds if name in result.operations]
        command_peak = rounds[-1].command_peaks.get(name)
        cells = (
            release.name,
            name,
            f"{statistics.median(one.duration_s for one in measurements):.1f} s",
            f"{max(one.growth_bytes for one in measurements) / MIB:.0f} MiB",
            f"{statistics.median(one.slowest_write_s for one in measurements) * 1000:.0f} ms",
            f"{command_peak / MIB:.0f} MiB" if command_peak else "",
        )
        print(f"| {' | '.join(cells)} |")


def print_report(results: dict[Release, list[Round]]) -> None:
    print("\n| Release | Operation | Time | Largest growth of a node | Slowest write | Peak of the command |")
    print("|---|---|---|---|---|---|")
    for release, rounds in results.items():
        print_operations(release, rounds)
    print()
    sync_s = {}
    for release, rounds in results.items():
        sync_s[release] = statistics.median(result.longest_sync_s for result in rounds)
        print(
            f"{release.name}: longest sync of the Raft log {sync_s[release] * 1000:.0f} ms (median of the rounds), "
            f"elections {sum(result.elections for result in rounds)}, "
            f"largest growth since the start {max(result.total_growth_bytes for result in rounds) / MIB:.0f} MiB"
        )
    for release in sync_s.keys() - {CURRENT}:
        print(f"stall: {sync_s[CURRENT] / sync_s[release]:.2f} times {release.name}")


def parse_options(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=1024, help="size of the file, at most 4095")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--current-only", action="store_true", help="do not run release 0.4.0")
    parser.add_argument("--tls", action="store_true", help="use TLS and tokens")
    parser.add_argument("--bucket", help="also use this S3 bucket; the file stays there under a new prefix")
    parser.add_argument("--bucket-endpoint", help="URL of the bucket's server")
    parser.add_argument("--bucket-credentials", type=Path, help="file in the format of ~/.aws/credentials")
    options = parser.parse_args(arguments)
    # A checkpoint, including the headers of its archive, has at most 4 GiB.
    if not 1 <= options.mib < 4096 or options.rounds < 1:
        parser.error("--mib must be between 1 and 4095, and --rounds at least 1")
    bucket_options = (options.bucket, options.bucket_endpoint, options.bucket_credentials)
    if any(bucket_options) and not all(bucket_options):
        parser.error("give --bucket, --bucket-endpoint and --bucket-credentials together")
    return options


def main(arguments: list[str] | None = None) -> dict[Release, list[Round]]:
    options = parse_options(arguments)
    with tempfile.TemporaryDirectory(prefix="large-files-") as directory, releases.unpack_baseline() as baseline:
        source = create_source_file(Path(directory, "model.bin"), options.mib)
        results: dict[Release, list[Round]] = {CURRENT: []} if options.current_only else {baseline: [], CURRENT: []}
        for release in releases.alternate(list(results), options.rounds):
            is_last = release == CURRENT and len(results[CURRENT]) == options.rounds - 1
            results[release].append(run_round(release, source, options, all_operations=is_last))
        if options.bucket:
            results[CURRENT][-1].operations |= measure_bucket(source, options)
    print_report(results)
    return results


if __name__ == "__main__":
    main()
