"""Measures how much the shim slows a program that prints 100 MB: python -m tests.bench.job_output

Each program runs alternately with its output redirected to a file and under a shim, which searches the output that it
discards for the keywords of a training job. The program measures its own run time.

With --masking, it instead measures what secrets cost a command of `run`, whose output is stored and displayed in full.
Other jobs pay nothing until somebody reads their log. The table shows CPU seconds, which depend less on the load.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from executors.jobs.logs import JobLog
from executors.machine import host
from executors.process import boot_clock, shim_client
from executors.process import control as process_control
from executors.process.shim_client import ShimJobSpec
from executors.results.command_results import select_results_of_last_command
from executors.results.secret_positions import store_results
from executors.storage.store import BlobStore
from executors.text.secret_masks import find_secrets
from executors.tracking.source_reader import LOSS_KEYWORDS
from tests.support.waiting import wait_until

KEYWORDS = ("games", "played", "epoch", "steps", *LOSS_KEYWORDS)
PROGRAM = """
import os, sys, time
line, lines_per_write, total_bytes = sys.argv[1].encode() + b"\\n", int(sys.argv[2]), int(sys.argv[3])
data = line * lines_per_write
start_s = time.monotonic()
for _ in range(total_bytes // len(data)):
    os.write(1, data)
open("seconds", "w").write(str(time.monotonic() - start_s))
"""
PLAIN_LINE = "the search visited 1234 nodes and chose the move e4 with a prior of 0.25 at depth 7"
LOSS_LINE = "epoch 3 steps 1200 loss 0.5312 val_loss 0.6120 learning rate 0.0003 elapsed 12.5 s"
SECRET_COUNTS = (0, 3, 10)
CASES = {
    "Blocks of 8 kB": (PLAIN_LINE, 100),
    "Blocks of 8 kB, with a loss in every line": (LOSS_LINE, 100),
    "One write per line": (PLAIN_LINE, 1),
}


def measure_run_time(argv: tuple[str, ...], *, has_shim: bool) -> float:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        if has_shim:
            order = ShimJobSpec(argv, dict(os.environ), name, log_keywords=KEYWORDS)
            process = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + 600, host.boot_id())
            wait_until(lambda: shim_client.read_exit_record(folder), "the program to exit", 300.0)
            process_control.reap_child(process.pid)
        else:
            with (folder / "output").open("ab") as file:
                subprocess.run(argv, cwd=folder, stdout=file, check=True)
        return float((folder / "seconds").read_text())


def measure_command(argv: tuple[str, ...], secret_count: int) -> tuple[float, float, float]:
    """Return the CPU seconds of the program with its shim, of storing the results, and of reading the log."""
    variables = {f"API_KEY_{number}": secrets.token_hex(20) for number in range(secret_count)}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "out").mkdir()
        order = ShimJobSpec(argv, variables, name, max_log_bytes=sys.maxsize)
        earlier_children_s = sum(os.times()[2:4])
        process = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + 600, host.boot_id())
        wait_until(lambda: shim_client.read_exit_record(folder), "the program to exit", 300.0)
        os.waitpid(process.pid, 0)
        program_s, start_s = sum(os.times()[2:4]) - earlier_children_s, time.process_time()
        entries = select_results_of_last_command(folder, "run").list_archive_entries()
        store_results(entries, folder, BlobStore(folder / "store"))
        stored_s = time.process_time()
        asyncio.run(discard_log(JobLog(folder)))
        return program_s, stored_s - start_s, time.process_time() - stored_s


async def discard_log(log: JobLog) -> None:
    async for _ in log.follow():
        pass


def print_masking_costs(megabytes: int, round_count: int) -> None:
    for name in find_secrets(os.environ).values():
        os.environ.pop(name, None)
    argv = (sys.executable, "-c", PROGRAM, PLAIN_LINE, "100", str(megabytes * 1_000_000))
    rounds = [[measure_command(argv, count) for count in SECRET_COUNTS] for _ in range(round_count)]
    print("| Secrets | Program | Storing the results | Reading the log |\n|--:|--:|--:|--:|")
    for count, samples in zip(SECRET_COUNTS, zip(*rounds, strict=True), strict=True):
        times = (f"{statistics.median(times_s):.2f} s" for times_s in zip(*samples, strict=True))
        print(f"| {count} | {' | '.join(times)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--masking", action="store_true")
    options = parser.parse_args()
    if options.masking:
        print_masking_costs(options.megabytes, options.rounds)
        return
    print("| Output | To a file | Under the shim |\n|---|--:|--:|")
    for title, (line, lines_per_write) in CASES.items():
        argv = (sys.executable, "-c", PROGRAM, line, str(lines_per_write), str(options.megabytes * 1_000_000))
        rounds = [[measure_run_time(argv, has_shim=flag) for flag in (False, True)] for _ in range(options.rounds)]
        file_s, shim_s = map(statistics.median, zip(*rounds, strict=True))
        print(f"| {title} | {file_s:.2f} s | {shim_s:.2f} s |")


if __name__ == "__main__":
    main()
