"""Runs `examples/katago` on a local cluster until a network is promoted, and kills a training job on the way.

`katago` must be on the PATH. The run checks that training continues from its state, and that KataGo loads the
downloaded champion.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "katago"
CONFIG = "go7_2p"
#: The settings files of a KataGo checkout that the example reads, by their names in the project.
SETTINGS = {"selfplay.cfg": "selfplay1_maxsize9.cfg", "gatekeeper.cfg": "gatekeeper1_maxsize9.cfg"}
TIMEOUT_S = 1_800.0


def create_project(checkout: Path, project: Path) -> None:
    """Copy the checkout's scripts and settings, and the example, into one directory."""
    shutil.copytree(checkout / "python", project)
    for name, source in SETTINGS.items():
        shutil.copy(checkout / "cpp" / "configs" / "training" / source, project / name)
    for name in ("ringrift.toml", "glue.py"):
        shutil.copy(EXAMPLE / name, project)


def cli(node: NodeProcess, *arguments: str, quiet: bool = False) -> str:
    command = [sys.executable, "-m", "ringrift_cluster", *arguments]
    environment = {**os.environ, "RINGRIFT_API": node.url}
    result = subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=False)
    if not quiet or result.returncode:
        print(f"$ ringrift-node {' '.join(arguments)}\n{result.stdout}", flush=True)
    result.check_returncode()
    return result.stdout


def rows(node: NodeProcess, table: str) -> dict[str, Any]:
    return dict(node.get(f"/state/dump?table={table}")["tables"][table])


def kill_training_process(worker: NodeProcess, work: str) -> bool:
    """Kill `train.py` of a work item's first job once it has started an epoch. Return False if it has not yet."""
    for job_dir in worker.folder.glob(f"jobs/{work}.1-*"):
        logs = (path.read_text(errors="replace") for path in job_dir.glob("std*.log"))
        if not any("BEGINNING NEXT EPOCH" in text for text in logs):
            continue
        for process in psutil.process_iter(["cmdline", "cwd"]):
            if process.info["cwd"] == str(job_dir / "tree") and "train.py" in process.info["cmdline"][:2]:
                process.kill()
                return True
    return False


def run(cluster: TestCluster, project: Path, python: Path) -> None:
    voter, worker = cluster.nodes["v1"], cluster.nodes["f1"]
    cli(voter, "projects", "add", str(project), "--python", str(python), "--no-gpus")
    started_s = time.monotonic()
    # Generation 0 is the initial model, so the job for generation 2 is the first that has state.
    second_training = f"training-{CONFIG}-g2-0"
    wait_until(partial(kill_training_process, worker, second_training), "the second training job", TIMEOUT_S)
    print(f"killed {second_training} after {time.monotonic() - started_s:.0f} s", flush=True)

    def is_finished() -> bool:
        models = rows(voter, "models").values()
        has_promotion = any(model["status"] == "former" for model in models)
        return has_promotion and any(model["work"] == second_training for model in models)

    wait_until(is_finished, "a promotion and the second network", TIMEOUT_S)
    print(f"finished after {time.monotonic() - started_s:.0f} s", flush=True)
    cli(voter, "models", "list")
    cli(voter, "tests", "list")
    cli(voter, "models", "show", CONFIG, "g2")
    cli(voter, "games", "show", CONFIG)

    job = rows(voter, "work")[second_training]["job"]
    log = "".join(cli(voter, "logs", job, "--stream", stream, quiet=True) for stream in ("stdout", "stderr"))
    samples = [int(number) for number in re.findall(r"Global step: ([0-9]+) samples", log)]
    print(f"the epochs of {job} started at {samples} samples")
    assert not job.endswith(".1"), "the killed job completed"
    assert samples[0] > 0, "training did not continue from its state"

    model = project.with_name("champion")
    cli(voter, "models", "get", CONFIG, "--out", str(model))
    settings = "rules=tromp-taylor,maxVisits=16,numSearchThreads=1,logAllGTPCommunication=false,logSearchInfo=false"
    command = ["katago", "gtp", "-model", model / "model.bin.gz", "-config", os.devnull, "-override-config", settings]
    response = subprocess.run(command, input="boardsize 7\ngenmove b\n", stdout=subprocess.PIPE, text=True, check=True)
    move = re.search(r"= ([A-G][1-7])", response.stdout)
    assert move, response.stdout
    print(f"KataGo loaded the champion and played {move[1]}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkout", type=Path, help="a KataGo checkout")
    parser.add_argument("python", type=Path, help="an interpreter for KataGo's scripts")
    arguments = parser.parse_args()
    if not (arguments.checkout / "python" / "train.py").is_file():
        parser.error(f"{arguments.checkout} is not a KataGo checkout, because it has no python/train.py")
    place = Path(tempfile.mkdtemp(prefix="ringrift-katago-")).resolve()
    print(f"the files and logs are in {place}, which is deleted if the run succeeds", flush=True)
    create_project(arguments.checkout, place / "katago")
    cluster = TestCluster(place / "cluster", voters=1)
    try:
        cluster.start()
        run(cluster, place / "katago", arguments.python.absolute())
    finally:
        cluster.stop()
    shutil.rmtree(place)


if __name__ == "__main__":
    main()
