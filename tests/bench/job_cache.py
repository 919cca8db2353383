"""Times the first and the second job of a JAX program on a node: python -m tests.bench.job_cache PYTHON [--rounds N]

PYTHON is the interpreter of an environment with jax, pgx and mctx. Each round uses new templates, whose caches are
empty. A job's time runs from the request that adds its work item until the item is completed. Its CPU time is that of
the program, and varies less on a busy machine.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.bench.results import machine
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

PROGRAM = Path(__file__).with_name("job_cache_job.py")
#: The template's variables in each variant.
VARIANTS = {
    "defaults": {},
    "JAX's own threshold of 1 s": {"JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS": "1"},
    "no cache": {"JAX_COMPILATION_CACHE_DIR": ""},
}
#: Runs the program in its arguments, and reports the program's CPU time as the job's result.
WRAPPER = """
import json, os, subprocess, sys
subprocess.run(sys.argv[1:], check=True)
cpu_s = os.times().children_user + os.times().children_system
json.dump(dict(metrics=dict(cpu_s=cpu_s)), open("result.json", "w"))
"""
JOB_TIMEOUT_S = 300.0


class JobTiming(NamedTuple):
    elapsed_s: float
    cpu_s: float


def time_job(node: NodeProcess, work: str, template_name: str) -> JobTiming:
    def read_completed_item() -> dict[str, dict[str, str]] | None:
        item = node.get(f"/work/{work}")["work"]
        assert item["status"] != "failed", item["reason"]
        return item if item["status"] == "completed" else None

    start_s = time.monotonic()
    node.propose(AddWork(work, "task", template=template_name))
    item = wait_until(read_completed_item, timeout_s=JOB_TIMEOUT_S)
    return JobTiming(time.monotonic() - start_s, float(item["metrics"]["cpu_s"]))


def measure_jobs(python: str, program: Path, rounds: int) -> dict[tuple[str, str], list[JobTiming]]:
    """Return the timings of all rounds, by variant and by job."""
    timings = defaultdict(list)
    # Without -I, the benchmark `mctx.py` in the directory of the program would hide the package of that name.
    argv = ("{python}", "-c", WRAPPER, python, "-I", str(program))
    with tempfile.TemporaryDirectory() as folder:
        cluster = TestCluster(Path(folder), voters=1, followers=1)
        try:
            cluster.start()
            node = cluster.leader()
            for round_number in range(rounds):
                for variant_number, (variant, variables) in enumerate(VARIANTS.items()):
                    template_name = f"jax-{round_number}-{variant_number}"
                    template = Template(argv=argv, env=variables)
                    node.propose(ChangeSetting(f"template/{template_name}", settings_codec.encode(template)))
                    for job in ("first", "second"):
                        timings[variant, job].append(time_job(node, f"{template_name}-{job}", template_name))
        finally:
            cluster.stop()
    return timings


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("python", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print(machine(), flush=True)
    for (variant, job), timings in measure_jobs(str(options.python.absolute()), PROGRAM, options.rounds).items():
        elapsed_s = statistics.median(timing.elapsed_s for timing in timings)
        cpu_s = statistics.median(timing.cpu_s for timing in timings)
        print(f"{variant}, {job} job: {elapsed_s:.1f} s, {cpu_s:.1f} s of CPU time")


if __name__ == "__main__":
    main()
