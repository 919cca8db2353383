"""Measures the CPU overhead of the training pipeline: python -m tests.bench.loop_cost [--minutes 5] [--seconds 20]

A single node runs a project whose programs only compute, two at a time, and record their own CPU time. That time is the
cost of running them manually. All other CPU time is overhead: the node, the job shims, project copies and file digests.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.node_processes import free_block

PROGRAM = """
import os, signal, sys, time
def note(*_):
    used = os.times()
    with open(noted, "a") as file:
        file.write(f"{stage} {used.user + used.system}\\n")
    sys.exit(0)
signal.signal(signal.SIGTERM, note)
stage, out, seconds, noted, games = *sys.argv[1:3], float(sys.argv[3]), sys.argv[4], int(sys.argv[5])
if stage != "random":
    os.makedirs(out, exist_ok=True)
lines = []
while time.process_time() < seconds:
    lines = [str(n * n) for n in range(20_000)]
if stage == "evaluation":
    print(f"{games * 6 // 10} won, {games - games * 6 // 10} lost, 0 drawn")
elif stage == "selfplay":
    with open(out + "/games.jsonl", "w") as file:
        file.writelines(f'{{"moves": "{n} {os.urandom(40).hex()}"}}\\n' for n in range(games))
else:
    with open(out + "/model.bin", "wb") as file:
        file.write(os.urandom(1_000_000))
note()
"""

PROJECT = """
configs = ["square8_2p"]
loop.training.games_between = 40
loop.selfplay.games_per_job = 20

[initial]
run = "python program.py initial {{out}} 1 {noted} 0"
outputs = [{{ glob = "*.bin", kind = "model" }}]

[selfplay]
run = "python program.py selfplay {{out}} {seconds} {noted} {{games}}"
outputs = [{{ glob = "*.jsonl", kind = "games", count = "lines", unit = "games" }}]

[training]
run = "python program.py training {{out}} {seconds} {noted} 0"
outputs = [{{ glob = "*.bin", kind = "model" }}]

[evaluation]
run = "python program.py evaluation {{out}} {seconds} {noted} {{games}}"
summary = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost, (?P<draws>[0-9]+) drawn"
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--seconds", type=float, default=20, help="CPU time of a job's program")
    chosen = parser.parse_args()
    # Become a subreaper, so that the CPU time of orphaned processes is included in the total.
    ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        project, noted = root / "spinner", root / "noted.txt"
        project.mkdir()
        (project / "program.py").write_text(PROGRAM)
        (project / "ringrift.toml").write_text(PROJECT.format(seconds=chosen.seconds, noted=noted))
        command = (sys.executable, "-m", "ringrift_cluster")
        port = free_block(2)
        address = f"127.0.0.1:{port}"
        where = {**os.environ, "RINGRIFT_API": f"http://{address}"}
        serve = (*command, "serve", "--cluster", address, "--data-dir", str(root / "data"), "--cpu-slots", "2")
        with (root / "node.log").open("wb") as log:
            node = subprocess.Popen(serve, stdout=log, stderr=log)
        while subprocess.run((*command, "status"), env=where, capture_output=True, check=False).returncode:
            time.sleep(1)
        adopt = (*command, "projects", "add", str(project), "--python", sys.executable, "--no-try")
        subprocess.run(adopt, env=where, check=True, stdin=subprocess.DEVNULL)
        noted.unlink(missing_ok=True)
        before, began = _used_s(), _process_s(node.pid)
        time.sleep(60 * chosen.minutes)
        subprocess.run((*command, "nodes", "shutdown", "--stop-jobs"), env=where, check=False, capture_output=True)
        node.send_signal(signal.SIGTERM)
        _reap_all()
        total = _used_s() - before - began
        programs = [float(line.split()[1]) for line in noted.read_text().splitlines()]
    print(f"{len(programs)} programs took {sum(programs):.0f} CPU s, all together {total:.0f}")
    print(f"the loop adds {100 * (total / sum(programs) - 1):.1f} %")


def _used_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _process_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _reap_all() -> None:
    while True:
        try:
            os.wait()
        except ChildProcessError:
            return


if __name__ == "__main__":
    main()
