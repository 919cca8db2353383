"""Compares the handling of many 64 kB files with release 0.4.0: python -m tests.bench.small_files [--limit-s N]

Each measurement starts a voter, which is the storage node, and a follower.

replication  the time from the registration of the last of 2,000 files until the voter has them all
cpu          the CPU time of both nodes per replicated file, without their idle CPU time
wait         the time from when a job with 1,000 input files can be scheduled until its program starts

Release 0.4.0 is almost idle while it replicates with default settings, so that measurement runs during the others. If
it reaches the time limit, the table shows a lower bound and an extrapolation.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import statistics
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import httpx

from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from statemachine.types import Input, Needs
from tests.bench.releases import CURRENT, Release, alternate, measure_cpu_s, run_cluster, unpack_baseline
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

FILE_BYTES = 64_000
FILES_PER_JOB = 250
#: The rate at which game files are uploaded before the training job.
GAME_FILES_PER_S = 50
#: Long enough to include one of the storage checks, which run every 5 seconds and write the metadata of new files.
SETTLE_S = 6.0
IDLE_S = 10.0
TIMEOUT_S = 600.0
CONFIG = "bench_2p"
PRODUCER = f"""
import json, os, pathlib, sys
directory = pathlib.Path(os.environ["RINGRIFT_JOB_DIR"])
(directory / "out").mkdir(exist_ok=True)
outputs = [dict(path=str(number), kind="data") for number in range(int(sys.argv[1]))]
for output in outputs:
    (directory / "out" / output["path"]).write_bytes(os.urandom({FILE_BYTES}))
(directory / "result.json").write_text(json.dumps(dict(outputs=outputs)))
"""


class Replication(NamedTuple):
    """The progress of a replication when it finished or reached its time limit."""

    elapsed_s: float
    copied_files: int
    #: The total time, or its extrapolation from the average rate.
    total_s: float


def change_setting(node: NodeProcess, name: str, **values: object) -> None:
    node.propose(ChangeSetting(name, json.dumps(values)))


def count_files(voter: NodeProcess, holder: str) -> int:
    """Return the number of files that the cluster lists for a node. The query does not scan the files."""
    return sum(node["files"] for node in voter.get("/manifest")["nodes"] if node["node_id"] == holder)


def wait_for_files(voter: NodeProcess, holder: str, file_count: int, limit_s: float, poll_s: float) -> int:
    """Wait until a node is listed with `file_count` files or the time is over, and return its number of files."""
    deadline_s = time.monotonic() + limit_s
    while (listed_count := count_files(voter, holder)) < file_count and time.monotonic() < deadline_s:
        time.sleep(poll_s)  # Each poll costs the voter CPU time.
    return listed_count


def produce_files(cluster: TestCluster, producer: str, file_count: int) -> None:
    """Run jobs that leave `file_count` outputs on a node, and wait until the cluster lists them."""
    voter = cluster.nodes["v1"]
    expected_count = count_files(voter, producer) + file_count
    script = cluster.folder / "produce.py"
    script.write_text(PRODUCER)
    change_setting(voter, "template/produce", argv=["{python}", str(script), "{files}"])
    for first in range(0, file_count, FILES_PER_JOB):
        params = {"files": str(min(FILES_PER_JOB, file_count - first))}
        needs = Needs(peers=(producer,))
        voter.propose(AddWork(f"produce-{first}", "produce", template="produce", params=params, needs=needs))
    assert wait_for_files(voter, producer, expected_count, TIMEOUT_S, 0.25) == expected_count


def measure_replication(release: Release, file_count: int, limit_s: float) -> Replication:
    with run_cluster(release) as cluster:
        voter = cluster.nodes["v1"]
        produce_files(cluster, "f1", file_count)
        start_s = time.monotonic()
        early_count = count_files(voter, "v1")
        copied_count = wait_for_files(voter, "v1", file_count, limit_s, 0.5)
        elapsed_s = time.monotonic() - start_s
    if copied_count == file_count:
        return Replication(elapsed_s, copied_count, elapsed_s)
    files_per_s = max(copied_count - early_count, 1) / elapsed_s
    return Replication(elapsed_s, copied_count, (file_count - early_count) / files_per_s)


def measure_cpu_per_file(release: Release, file_count: int) -> dict[str, float]:
    """Return the milliseconds of CPU time per replicated file. No file is pushed, so none is transferred twice."""
    rules = {"collect_ms": 5_000, "push_after_ms": 3_600_000}
    if release is not CURRENT:
        # With its pauses, the old release would use far more CPU time for being idle than for the files.
        rules["files_per_job"] = file_count
    with run_cluster(release) as cluster:
        voter = cluster.nodes["v1"]
        nodes = {"sender": cluster.nodes["f1"], "receiver": voter}
        change_setting(voter, "artifacts", copies={"default": 0}, **rules)
        produce_files(cluster, "f1", file_count)
        time.sleep(SETTLE_S)  # The sender writes the metadata of its outputs.
        idle_start = {role: measure_cpu_s(node) for role, node in nodes.items()}
        wait_for_files(voter, "v1", file_count, IDLE_S, 1.0)  # Polls as often as during the transfer.
        busy_start = {role: measure_cpu_s(node) for role, node in nodes.items()}
        start_s = time.monotonic()
        change_setting(voter, "artifacts", **rules)
        assert wait_for_files(voter, "v1", file_count, TIMEOUT_S, 1.0) == file_count
        wait_for_files(voter, "v1", file_count + 1, SETTLE_S, 1.0)
        elapsed_s = time.monotonic() - start_s
        figures = {}
        for role, node in nodes.items():
            idle_cpu_s = (busy_start[role] - idle_start[role]) / IDLE_S * elapsed_s
            figures[role] = (measure_cpu_s(node) - busy_start[role] - idle_cpu_s) / file_count * 1000
    return figures | {"both": sum(figures.values())}


def upload_file(http: httpx.Client, **query: str | int) -> None:
    content = os.urandom(FILE_BYTES)
    http.put(f"/artifacts/{hashlib.sha256(content).hexdigest()}", params=query, content=content).raise_for_status()


def measure_wait_of_job(cluster: TestCluster, work_type: str) -> float:
    """Return the seconds from now until the program of the job of this type starts."""
    start_s = time.time()
    marker = cluster.folder / f"{work_type}-started"
    wait_until(marker.exists, f"the {work_type} job to start", TIMEOUT_S)
    return marker.stat().st_mtime - start_s


def measure_waits(release: Release, file_count: int) -> dict[str, float]:
    """Return the seconds that a job on the follower waits for files of the voter.

    `warm` is the pipeline's training job, which is queued as soon as the last game file has been uploaded. `cold` is a
    job that nothing announces, so its node has none of the files.
    """

    def give_voter_a_slot(cluster: TestCluster) -> None:
        cluster.nodes["v1"].cpu_slots = 1

    with run_cluster(release, configure=give_voter_a_slot) as cluster:
        voter = cluster.nodes["v1"]
        for work_type in ("reader", "training"):
            marker = cluster.folder / f"{work_type}-started"
            change_setting(voter, f"template/{work_type}", argv=["sh", "-c", f"touch {marker}; exec sleep 600"])

        produce_files(cluster, "v1", file_count)
        time.sleep(SETTLE_S)  # The voter writes the metadata of its outputs.
        rows = voter.get(f"/artifacts?limit={file_count}")["artifacts"]
        inputs = tuple(Input(f"file-{number}", row["digest"]) for number, row in enumerate(rows))
        assert len(inputs) == file_count
        voter.propose(AddWork("reader", "reader", template="reader", inputs=inputs, needs=Needs(peers=("f1",))))
        cold_s = measure_wait_of_job(cluster, "reader")

        unused_stage = {"template": "reader", "needs": {"labels": ["absent"]}}
        training_stage = {"template": "training", "needs": {"peers": ["f1"]}}
        change_setting(
            voter,
            f"config/{CONFIG}",
            initial=unused_stage,
            selfplay={"stage": unused_stage, "stock": 0},
            training={"stage": training_stage, "games_between": file_count, "max_candidates": 2},
            gate={"stage": unused_stage, "baselines": []},
        )
        with httpx.Client(base_url=voter.url, timeout=60.0, trust_env=False) as http:
            upload_file(http, kind="model", config=CONFIG)
            start_s = time.monotonic()
            for number in range(file_count):
                time.sleep(max(start_s + number / GAME_FILES_PER_S - time.monotonic(), 0.0))  # Keeps the rate.
                upload_file(http, kind="games", config=CONFIG, games=1)
        return {"cold": cold_s, "warm": measure_wait_of_job(cluster, "training")}


def format_replication_rows(old: Replication, new: Replication, file_count: int) -> list[tuple[str, ...]]:
    title = f"Time until {file_count:,} files are replicated"
    if new.copied_files < file_count:
        return [(title, f"{old.copied_files} copied", f"{new.copied_files} copied", "time limit reached")]
    new_text, speedup = f"{new.total_s:.1f} s", f"{old.total_s / new.total_s:.0f} x faster"
    if old.copied_files == file_count:
        return [(title, f"{old.total_s:.0f} s", new_text, speedup)]
    old_text = f"> {old.elapsed_s:.0f} s ({old.copied_files} copied)"
    return [
        (f"{title}, lower bound", old_text, new_text, f"> {old.elapsed_s / new.total_s:.0f} x faster"),
        (f"{title}, extrapolated", f"{old.total_s:.0f} s", new_text, speedup),
    ]


def compare_releases(baseline: Release, file_count: int, rounds: int, limit_s: float) -> list[tuple[str, ...]]:
    """Run all measurements, and return the rows of the table. Repeated measurements are reported as medians."""
    samples: dict[tuple[str, Release], list[float]] = defaultdict(list)
    with ThreadPoolExecutor(1) as background:
        old_replication = background.submit(measure_replication, baseline, file_count, limit_s)
        new_replication = measure_replication(CURRENT, file_count, limit_s)
        for measure, measured_count in ((measure_cpu_per_file, file_count), (measure_waits, file_count // 2)):
            for release in alternate((baseline, CURRENT), rounds):
                figures = measure(release, measured_count)
                print(release.name, *(f"{name} {value:.2f}" for name, value in figures.items()), sep=", ", flush=True)
                for name, value in figures.items():
                    samples[name, release].append(value)
        rows = format_replication_rows(old_replication.result(), new_replication, file_count)
    for name, title, unit in (
        ("sender", "CPU time per file, sender", "ms"),
        ("receiver", "CPU time per file, receiver", "ms"),
        ("both", "CPU time per file, both", "ms"),
        ("warm", f"Wait of a training job for {file_count // 2:,} new game files", "s"),
        ("cold", f"Wait of a job for {file_count // 2:,} files that were not prefetched", "s"),
    ):
        old, new = (statistics.median(samples[name, release]) for release in (baseline, CURRENT))
        rows.append((title, f"{old:.2f} {unit}", f"{new:.2f} {unit}", f"{new / old:.2f} x" if old > 0 else "-"))
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=2_000, help="files to replicate; jobs read half as many")
    parser.add_argument("--rounds", type=int, default=2, help="repetitions of the cpu and wait measurements")
    parser.add_argument("--limit-s", type=float, default=240.0, help="time limit of each release's replication")
    options = parser.parse_args()
    if not 2 <= options.files <= 2_000 or options.rounds < 1:
        parser.error("--files must be from 2 to 2000, and --rounds at least 1")
    with unpack_baseline() as baseline:
        rows = compare_releases(baseline, options.files, options.rounds, options.limit_s)
    for row in (("Measurement", baseline.name, CURRENT.name, "Ratio"), ("---",) * 4, *rows):
        print(f"| {' | '.join(row)} |")


if __name__ == "__main__":
    main()
