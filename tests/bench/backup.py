"""Compares `cluster backup` with `tar` on the same files: python -m tests.bench.backup [--files N] [--megabytes N]

A real voter lists the files. The backup and `tar` take turns, with the files in the page cache, and the table shows
medians. A backup is on the disk when the command ends, so the time of `tar` is also shown with a `sync` of its archive.
A backup verifies each file, so `tar` is also shown with `openssl sha256`, which uses the processor's SHA instructions.
The run needs three times the size of the files in TMPDIR, and four times with --on-follower. It deletes all of them.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import shlex
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from executors.storage import verified_marks
from executors.storage.ownership import StoreOwnership
from executors.storage.store import BlobStore
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ChangeSetting
from tests.bench.releases import CURRENT, measure_cpu_s, run_cluster
from tests.support.node_processes import NodeProcess
from tests.support.waiting import wait_until

COMMANDS_PER_REQUEST = 500
BASELINES = ("tar", "tar and sync", "tar and checksums")
#: Runs a command and prints its CPU time and peak memory. A direct child would inherit the benchmark's peak memory.
_USAGE_SCRIPT = """
import resource, subprocess, sys, time
start_s = time.monotonic()
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(time.monotonic() - start_s, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)
"""


class Usage(NamedTuple):
    elapsed_s: float
    cpu_s: float
    peak_mib: float
    node_cpu_s: float


def store_files(voter: NodeProcess, holder: NodeProcess, file_count: int, file_bytes: int) -> list[str]:
    """Put files into a node's store and register them. Return their paths within the store."""
    store, filler = BlobStore(holder.folder / "artifacts"), os.urandom(file_bytes - 8)
    paths = []
    for first in range(0, file_count, COMMANDS_PER_REQUEST):
        commands = []
        for number in range(first, min(first + COMMANDS_PER_REQUEST, file_count)):
            content = number.to_bytes(8) + filler
            digest = hashlib.sha256(content).hexdigest()
            path = store.path_for_digest(digest)
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(content)
            verified_marks.mark_as_verified(path)
            paths.append(str(path.relative_to(store.root)))
            commands.append(RegisterArtifact(digest, file_bytes, "games", "bench", holder.name))
        voter.propose(*commands)
    return paths


def measure_command(command: Sequence[str], nodes: Sequence[NodeProcess]) -> Usage:
    os.sync()  # No command waits for the writes of the one before.
    start_cpu_s = sum(map(measure_cpu_s, nodes))
    output = subprocess.check_output([sys.executable, "-S", "-c", _USAGE_SCRIPT, *command], text=True)
    elapsed_s, cpu_s, peak_mib = map(float, output.split())
    return Usage(elapsed_s, cpu_s, peak_mib, sum(map(measure_cpu_s, nodes)) - start_cpu_s)


def compare_with_tar(file_count: int, total_bytes: int, rounds: int, *, on_follower: bool) -> dict[str, Usage]:
    samples: dict[str, list[Usage]] = defaultdict(list)
    with run_cluster(CURRENT, followers=int(on_follower)) as cluster:
        voter, nodes = cluster.nodes["v1"], list(cluster.nodes.values())
        holder = cluster.nodes["f1"] if on_follower else voter
        voter.propose(ChangeSetting("artifacts", json.dumps({"copies": {"default": 0, "games": 0}})))
        # The first listing of a store sets unknown files aside.
        ownership = StoreOwnership(BlobStore(holder.folder / "artifacts"))
        wait_until(ownership.read_owner, "the first listing of the store", 120.0)
        names, archive, restored = (cluster.folder / name for name in ("names", "archive", "restored"))
        names.write_text("\n".join(store_files(voter, holder, file_count, total_bytes // file_count)))
        store = str(holder.folder / "artifacts")
        tar = ["tar", "-cf", str(archive), "-C", store, "-T", str(names)]
        checksums = f"cd {shlex.quote(store)} && xargs openssl sha256 < {shlex.quote(str(names))}"
        commands = {
            "tar": tar,
            "tar and sync": ["sh", "-c", '"$@" && sync "$0"', str(archive), *tar],
            "tar and checksums": ["sh", "-c", f"{shlex.join(tar)} && {checksums}"],
            "cluster backup": CURRENT.build_command("cluster", "backup", str(archive), "--api", voter.url),
        }
        for _ in range(rounds):
            for name, command in commands.items():
                archive.unlink(missing_ok=True)
                samples[name].append(measure_command(command, nodes))
                assert archive.stat().st_size > total_bytes - file_count
                print(f"{name}: {samples[name][-1].elapsed_s:.1f} s", flush=True)
        target = ("--data-dir", str(restored), "--cluster", "r=127.0.0.1:8770")
        restore = CURRENT.build_command("cluster", "restore", str(archive), *target)
        samples["cluster restore"].append(measure_command(restore, []))
        assert len(BlobStore(restored / "artifacts").digests()) == file_count
    return {name: Usage(*map(statistics.median, zip(*usages, strict=True))) for name, usages in samples.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--megabytes", type=int, default=5_000, help="the total size of the files")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--on-follower", action="store_true", help="one round in which the voter has no copies")
    options = parser.parse_args()
    if not 0 < options.files * 8 <= options.megabytes * 10**6 or options.rounds < 1:
        parser.error("each file needs at least 8 bytes, and --rounds must be at least 1")
    rounds = 1 if options.on_follower else options.rounds
    usages = compare_with_tar(options.files, options.megabytes * 10**6, rounds, on_follower=options.on_follower)
    ratio_headings = " | ".join(f"To {name}" for name in BASELINES)
    print(f"| Command | Time | {ratio_headings} | CPU time | CPU time of nodes | Peak memory |")
    print("|---|--:|--:|--:|--:|--:|--:|--:|")
    for name, usage in usages.items():
        ratios = " | ".join(f"{usage.elapsed_s / usages[other].elapsed_s:.2f} x" for other in BASELINES)
        resources = f"{usage.cpu_s:.1f} s | {usage.node_cpu_s:.1f} s | {usage.peak_mib:.0f} MiB"
        print(f"| {name} | {usage.elapsed_s:.1f} s | {ratios} | {resources} |")


if __name__ == "__main__":
    main()
