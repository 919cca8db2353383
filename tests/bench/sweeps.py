"""Compares sweeps with HyperQueue and xargs: python -m tests.bench.sweeps [--lines 10000] [--rounds 3]

Each system gets one slot per core. Our time runs from the start of `work add` to the end of `work wait`, on one node
that syncs its Raft log. HyperQueue's time runs from the submission to the end of the wait in its Python API, without
a journal. By default, it writes a stdout and a stderr file per task; a second row discards the output instead. Install
it with the extra `bench`.

With `--project-files N`, the comparison is a sweep in a project with N additional files, whose build is not timed.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from functools import partial
from pathlib import Path

from tests.bench.releases import CURRENT, alternate
from tests.bench.results import machine
from tests.bench.short_jobs import run_single_node

SLOTS = len(os.sched_getaffinity(0))
FILES_PER_DIRECTORY = 20
#: Each line's command, with its number. HyperQueue gets a shell only for the line that needs one.
WORKLOADS = {"true": "true", "program that prints": "expr {} + 1", "pipe into a file": "echo {} | cat > result-{}"}

HYPERQUEUE_PROGRAM = """
import sys, time
from pathlib import Path
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

with LocalCluster(str(Path("server").absolute()), WorkerConfig(cores=int(sys.argv[1]))) as cluster:
    client = cluster.client()
    streams = {} if sys.argv[2] == "files" else {"stdout": None, "stderr": None}
    start_s, job = time.perf_counter(), Job()
    for line in Path("lines").read_text().splitlines():
        job.program(["bash", "-c", line] if "|" in line else line.split(), **streams)
    assert client.wait_for_jobs([client.submit(job)])
    print(time.perf_counter() - start_s)
"""


def add_project(url: str, project: Path, file_count: int) -> None:
    """Register a paused project, and wait until the node has built it."""

    def run_command(*words: str) -> None:
        environment = os.environ | {"RINGRIFT_API": url}
        subprocess.run(CURRENT.build_command(*words), check=True, env=environment, capture_output=True)

    run_command("init", str(project))
    for number in range(file_count):
        path = project / f"package_{number // FILES_PER_DIRECTORY}/module_{number}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"NUMBER = {number}\n")
    run_command("pause", "--reason", "benchmark")
    run_command("projects", "add", str(project), "--no-try")
    run_command("pause", project.name)
    run_command("resume")
    run_command("run", "--project", project.name, "--", "true")


def time_sweep(directory: Path, project_files: int = 0) -> dict[str, float]:
    with run_single_node(CURRENT, SLOTS) as node:
        options, suffix = (("--project", "code"), ", project") if project_files else ((), "")
        if project_files:
            add_project(node.url, directory / "code", project_files)

        def time_command(*words: str) -> float:
            start_s, command = time.perf_counter(), CURRENT.build_command("work", *words, "--api", node.url)
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
            return time.perf_counter() - start_s

        run_s = time_command("add", "s", "--each", f"{directory}/lines", *options) + time_command("wait", "--type", "s")
        get_s = time_command("get", "--type", "s", "--out", f"{directory}/results")
        return {f"ringrift{suffix}": run_s, f"work get{suffix}": get_s}


def time_hyperqueue(logs: str, directory: Path) -> dict[str, float]:
    command = [os.environ.get("HYPERQUEUE_PYTHON", sys.executable), "-c", HYPERQUEUE_PROGRAM, str(SLOTS), logs]
    (directory / "server").mkdir()
    output = subprocess.run(command, cwd=directory, check=True, capture_output=True, text=True).stdout
    return {f"HyperQueue, {logs}": float(output.split()[-1])}


def time_xargs(directory: Path) -> dict[str, float]:
    start_s, command = time.perf_counter(), ["xargs", "-a", "lines", "-d", "\n", "-n", "1", "-P", str(SLOTS)]
    subprocess.run([*command, "bash", "-c"], cwd=directory, check=True, stdout=subprocess.DEVNULL)
    return {"xargs with bash": time.perf_counter() - start_s}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lines", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--workload", choices=WORKLOADS, action="append")
    parser.add_argument("--project-files", type=int, default=0)
    options = parser.parse_args()
    CURRENT.compile_modules()
    print(machine(), "\nLines per second: the median, and each round", flush=True)
    systems = time_sweep, partial(time_hyperqueue, "files"), partial(time_hyperqueue, "no logs"), time_xargs
    if options.project_files:
        systems = time_sweep, partial(time_sweep, project_files=options.project_files)
    for name in options.workload or WORKLOADS:
        text = "".join(f"{WORKLOADS[name].replace('{}', str(number))}\n" for number in range(options.lines))
        rates = defaultdict(list)
        for time_system in alternate(systems, options.rounds):
            with tempfile.TemporaryDirectory(prefix="bench-") as directory:
                Path(directory, "lines").write_text(text)
                for system, duration_s in time_system(Path(directory)).items():
                    rates[system].append(round(options.lines / duration_s))
        for system, values in rates.items():
            print(f"{name:20} {system:20} {statistics.median(values):8,.0f} {values}", flush=True)


if __name__ == "__main__":
    main()
