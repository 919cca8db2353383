"""Test helpers: failing programs and nodes that restart them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from statemachine.schema.jobs import Job
from statemachine.settings.templates import Restart
from tests.executors.agents import AgentNode, build_python_template
from tests.support.memory_cluster import MemoryCluster

#: Fails until it has been started the number of times given by its parameter. The count is stored outside the job
#: folders.
FLAKY = """
import json, os, sys
tries = os.environ["TRIES"]
open(tries, "a").write(os.environ["RINGRIFT_JOB_DIR"] + chr(10))
number = len(open(tries).readlines())
os.makedirs("out", exist_ok=True)
assert not os.listdir("out"), "a folder of its own"
open("out/games.bin", "w").write("games of start " + str(number))
open("checkpoint/steps", "a").write(str(number))
print("start", number, flush=True)
open("progress.jsonl", "w").write(json.dumps({"counts": {"games": 3}}) + chr(10))
if number < int(os.environ["GOOD"]):
    print("CUDA error: start", number, "was in vain", file=sys.stderr)
    sys.exit(1)
outputs = [{"path": "games.bin", "kind": "games", "counts": {"games": 5}}]
steps = open("checkpoint/steps").read()
open("result.json", "w").write(json.dumps({"counts": {"games": 5}, "outputs": outputs, "metrics": {"steps": steps}}))
"""


SOON = Restart(attempts=2, on=("cuda",), delay_ms=0, cap_ms=0)
LATER = Restart(attempts=2, on=("cuda",), delay_ms=5_000, cap_ms=5_000)


def assign_flaky_job(
    one: AgentNode | MemoryCluster, tmp_path: Path, good: int, restart: Restart | None, **more: Any
) -> Job:
    cluster = one.cluster if isinstance(one, AgentNode) else one
    env = {"TRIES": str(tmp_path / "tries"), "GOOD": str(good)}
    cluster.change_setting("template/t", build_python_template(FLAKY, env=env, restart=restart, **more))
    cluster.add_work("w", "t", work_type="selfplay", unique="w")
    return cluster.place_work("w", "n1")


def list_start_dirs(tmp_path: Path) -> list[str]:
    path = tmp_path / "tries"
    return [Path(line).name for line in path.read_text().splitlines()] if path.exists() else []


def is_waiting_for_restart(one: AgentNode, count: int = 1) -> bool:
    """Return whether the node is waiting for restart number `count` and both cluster and state database show it."""
    row = one.cluster.state.jobs["w.1"]
    return row.times_restarted == count and one.agent.status().waiting == 1


def skip_restart_delay(one: AgentNode) -> None:
    """Advance the clock until the node's pending restart is due."""
    (runner,) = one.agent.runners.values()
    one.cluster.advance_clock(runner.restarts.due_s - one.cluster.clock.boot_s() + 0.001)
