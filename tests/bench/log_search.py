"""Compares the search of a job's log with `grep -i`: python -m tests.bench.log_search

Each time is the least CPU time of five runs on a log of 50 MB. The last column is the longest delay of a thread that
wakes every millisecond during a search, as the threads that send heartbeats do.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import tempfile
import time
import timeit
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from executors.jobs.logs import JobLog

LINES = {
    "plain": "epoch 3 step {} loss 0.5312 val_loss 0.6120 learning rate 0.0003 elapsed 12.5 s\n",
    "colored": "\x1b[32mINFO\x1b[0m epoch 3 step {} loss 0.5312 val_loss 0.6120 learning rate 0.0003\n",
    "progress bars": " 40%|████      | {0}/900000 [00:12<00:18]\r 50%|█████     | {0}/900000 [00:15<00:15]\n",
}
SEARCHES = {"no line": "error", "one line in 2,000": "warning", "every line": "0"}
LINES_PER_WARNING = 2_000


def write_log(path: Path, line: str, size_bytes: int) -> None:
    with path.open("wb") as file:
        while (first := file.tell()) < size_bytes:
            text = "".join(line.format(first + number) for number in range(LINES_PER_WARNING))
            file.write(f"{text}WARNING: slow step\n".encode())


def read_cpu_time_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def measure_longest_delay_s(log: JobLog, text: str) -> float:
    delay_s = 0.0
    with ThreadPoolExecutor(1) as pool:
        search = pool.submit(log.search, "stdout", text, 400)
        while not search.done():
            start_s = time.perf_counter()
            time.sleep(0.001)  # A late return measures how long the search has held the interpreter lock.
            delay_s = max(delay_s, time.perf_counter() - start_s - 0.001)
    return delay_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=50)
    size_bytes = parser.parse_args().megabytes * 10**6
    print("| Log | Matches | Search | grep | Ratio | Delay |\n|---|---|---|---|---|---|")
    environment = os.environ | {"LC_ALL": "C"}  # grep is fastest in this locale.
    with tempfile.TemporaryDirectory() as directory:
        log, path = JobLog(Path(directory)), Path(directory, "stdout.log")
        for kind, line in LINES.items():
            write_log(path, line, size_bytes)
            for matches, text in SEARCHES.items():
                grep = partial(subprocess.run, ["grep", "-ciF", text, path], capture_output=True, env=environment)
                search = partial(log.search, "stdout", text, 400)
                search_s, grep_s = (min(timeit.repeat(run, timer=read_cpu_time_s, number=1)) for run in (search, grep))
                print(
                    f"| {kind} | {matches} | {1000 * search_s:.0f} ms | {1000 * grep_s:.0f} ms | "
                    f"{search_s / grep_s:.1f} | {1000 * measure_longest_delay_s(log, text):.0f} ms |"
                )


if __name__ == "__main__":
    main()
