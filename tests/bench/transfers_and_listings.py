"""Compares downloads, `status`, `logs -f` and a long listing with release 0.8.0.

    python -m tests.bench.transfers_and_listings [--cases status logs] [--rounds 3] [--files 20000] ...

Each case starts a new cluster of each release: the voter v1, and the follower f1, which runs the jobs. No file is
replicated. The releases take turns, and every command prints to a pseudo-terminal. The times are medians.

remote  `games get` through v1, of small files that only f1 has. Each round gets new files.
bulk    `games get` through f1, of small files that f1 has
status  `status`, ten times as often as the other cases
logs    `logs -f` of a finished command that has printed lines of 100 bytes
jobs    `jobs list --ended`
"""

from __future__ import annotations

import argparse
import itertools
import statistics
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from statemachine.commands.work import AddWork
from statemachine.types import Needs
from tests.bench.releases import CURRENT, Release, alternate, run_cluster, unpack_baseline
from tests.bench.results import machine
from tests.bench.small_files import FILES_PER_JOB, TIMEOUT_S, change_setting, count_files, wait_for_files
from tests.bench.terminal import TerminalRun, run_on_terminal
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

CLAIM_BATCH = 100
LINE = "x" * 99
PRODUCER = """
import json, os, pathlib, sys
directory = pathlib.Path(os.environ["RINGRIFT_JOB_DIR"])
(directory / "out").mkdir(exist_ok=True)
outputs = [dict(path=f"{number}.jsonl", kind="games", counts=dict(games=1)) for number in range(int(sys.argv[1]))]
for output in outputs:
    (directory / "out" / output["path"]).write_text(json.dumps(dict(moves=os.urandom(100).hex())) + "\\n")
(directory / "result.json").write_text(json.dumps(dict(counts=dict(games=len(outputs)), outputs=outputs)))
"""


class Command(NamedTuple):
    arguments: list[str]
    #: Whether the command has delivered all its data.
    is_complete: Callable[[TerminalRun], bool]


def produce_games(cluster: TestCluster, config: str, file_count: int) -> None:
    voter, script = cluster.nodes["v1"], cluster.folder / "produce.py"
    expected_count = count_files(voter, "f1") + file_count
    script.write_text(PRODUCER)
    change_setting(voter, "artifacts", copies={"default": 0, "games": 0})
    change_setting(voter, "template/produce", argv=["{python}", str(script), "{files}"])
    for first in range(0, file_count, FILES_PER_JOB):
        params, needs = {"files": str(min(FILES_PER_JOB, file_count - first))}, Needs(peers=("f1",))
        voter.propose(AddWork(f"{config}-{first}", "produce", config, template="produce", params=params, needs=needs))
    assert wait_for_files(voter, "f1", expected_count, TIMEOUT_S, 0.25) == expected_count


def build_download(cluster: TestCluster, node: str, config: str, directory: Path, file_count: int) -> Command:
    wait_until(lambda: count_files(cluster.nodes[node], "f1") == count_files(cluster.nodes["v1"], "f1"), "the files")
    arguments = ["games", "get", config, "--out", f"{directory}/", "--api", cluster.nodes[node].url]
    return Command(arguments, lambda _: len(list(directory.rglob("*.jsonl"))) == file_count)


def prepare_remote_downloads(cluster: TestCluster, options: argparse.Namespace) -> Iterator[Command]:
    for config in (f"round{number}" for number in itertools.count()):
        produce_games(cluster, config, options.remote_files)
        yield build_download(cluster, "v1", config, cluster.folder / config, options.remote_files)


def prepare_bulk_downloads(cluster: TestCluster, options: argparse.Namespace) -> Iterator[Command]:
    produce_games(cluster, "bulk", options.files)
    for number in itertools.count():
        yield build_download(cluster, "f1", "bulk", cluster.folder / f"round{number}", options.files)


def prepare_status(cluster: TestCluster, options: argparse.Namespace) -> Iterator[Command]:
    return itertools.repeat(Command(["status", "--api", cluster.nodes["v1"].url], lambda run: run.printed_bytes > 0))


def prepare_logs(cluster: TestCluster, options: argparse.Namespace) -> Iterator[Command]:
    node, size_bytes = cluster.nodes["f1"], options.log_mb * 1_000_000
    # Unlike the log of a template's job, that of a command has no size limit.
    command = ["sh", "-c", f"yes {LINE} | head -c {size_bytes}"]
    node.post("/commands", {"work_id": "printer", "argv": command}).raise_for_status()
    wait_until(lambda: node.get("/commands/printer")["finished"], "the command", TIMEOUT_S)
    arguments = ["logs", "-f", "printer", "--api", node.url]
    return itertools.repeat(Command(arguments, lambda run: run.printed_bytes >= size_bytes))


def prepare_listing(cluster: TestCluster, options: argparse.Namespace) -> Iterator[Command]:
    voter = cluster.nodes["v1"]
    for names in itertools.batched((f"item-{number}" for number in range(options.jobs)), CLAIM_BATCH, strict=False):
        voter.post("/work/add", [{"work_id": name, "work_type": "external"} for name in names]).raise_for_status()
        claim = {"node_id": "worker", "work_types": ["external"], "max_items": CLAIM_BATCH}
        grants = voter.post("/work/claim", claim).raise_for_status().json()["items"]
        voter.post("/work/complete", [{"job": one["job"], "fence": one["fence"]} for one in grants]).raise_for_status()
    arguments = ["jobs", "list", "--ended", "--limit", str(options.jobs), "--api", voter.url]
    return itertools.repeat(Command(arguments, lambda run: run.printed_lines > options.jobs))


CASES = {
    "remote": ("`games get` of {remote_files:,} files on another node", prepare_remote_downloads),
    "bulk": ("`games get` of {files:,} files", prepare_bulk_downloads),
    "status": ("`status`", prepare_status),
    "logs": ("`logs -f` of {log_mb:,} MB", prepare_logs),
    "jobs": ("`jobs list` of {jobs:,} jobs", prepare_listing),
}


def measure_case(case: str, releases: Sequence[Release], options: argparse.Namespace) -> list[float]:
    """Return the median seconds of each release."""
    seconds: dict[Release, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        commands = {release: CASES[case][1](stack.enter_context(run_cluster(release)), options) for release in releases}
        for release in alternate(releases, options.rounds * (10 if case == "status" else 1)):
            command = next(commands[release])
            run = run_on_terminal(release.build_command(*command.arguments))
            assert run.exit_code == 0, f"{release.name} failed: {run.tail}"
            assert command.is_complete(run), f"{release.name} delivered too little: {run.tail}"
            seconds[release].append(run.seconds)
    return [statistics.median(seconds[release]) for release in releases]


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--remote-files", type=int, default=300)
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--log-mb", type=int, default=200)
    parser.add_argument("--jobs", type=int, default=100_000)
    options = parser.parse_args(arguments)
    print(f"{machine()}\n\n| Case | 0.8.0, s | Current, s | Times as fast |\n|---|--:|--:|--:|")
    with unpack_baseline("0.8.0") as baseline:
        for release in (baseline, CURRENT):
            release.compile_modules()
        for case in options.cases:
            old_s, new_s = measure_case(case, [baseline, CURRENT], options)
            title = CASES[case][0].format(**vars(options))
            print(f"| {title} | {old_s:.3f} | {new_s:.3f} | {old_s / new_s:.1f} |", flush=True)


if __name__ == "__main__":
    main()
