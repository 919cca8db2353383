"""Gangs on two real nodes, which train with torchrun over Gloo on loopback. `make test-chaos` runs these tests."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import builtin_job_templates
from ringrift_cluster.projects.manifest import load_builtin_template
from statemachine.commands.work import AddWork
from statemachine.settings import Timing
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.executors.workloads import programs
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.state_machine import change_setting
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-chaos")]

STAND_INS = Path(__file__).parents[2] / "executors" / "stand_ins"
GAME = "connect4_2p"
STEPS, CHECKPOINT_STEPS = 60, 5
#: An odd batch size gives the two ranks parts of different sizes.
TRAINING = ("--channels", "8", "--batch-size", "33", "--checkpoint-steps", str(CHECKPOINT_STEPS))
PARAMS = {"steps": str(STEPS), "seed": "7", "learning_rate": "0.002"}
TIMING = Timing(
    heartbeat_ms=1_000,
    suspect_after_ms=10_000,
    dead_after_ms=60_000,
    gang_lease_ms=25_000,
    backoff_ms=200,
    grace_ms=5_000,
)
PATIENCE_S = 300.0
EXACT_TRAINER = str(Path(__file__).parents[2] / "support" / "exact_trainer.py")
TORCHRUN = (
    *("{python}", "-m", "torch.distributed.run", "--nnodes={nodes}", "--node-rank={rank}", "--nproc-per-node={nproc}"),
    *("--master-addr={master_addr}", "--master-port={master_port}", "--no-python"),
)


def run_program(job_dir: Path, *arguments: str) -> None:
    subprocess.run([sys.executable, *arguments, "--config", GAME, "--job-dir", str(job_dir)], check=True)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with games, and with the model that one process trains from them."""
    folder = tmp_path_factory.mktemp("gang")
    run_program(folder / "games", "-m", "executors.workloads.selfplay", "--games", "60", "--engine", "heuristic")
    options = (f"--{name.replace('_', '-')}={value}" for name, value in PARAMS.items())
    data = f"--data={folder / 'games/out/games-00000.npz'}"
    run_program(folder / "alone", EXACT_TRAINER, str(folder / "no-hold"), *TRAINING, *options, data)
    return folder


@pytest.fixture(scope="module")
def cluster(folder: Path) -> Iterator[TestCluster]:
    nodes = TestCluster(folder / "nodes", voters=3, followers=2, cpu_slots=1)
    nodes.configure_nodes()
    for name in ("f1", "f2"):
        nodes.nodes[name].flags += ("--gang-network", "test", "--gang-interface", "lo")
    builtin = builtin_job_templates(nice=0)["training"]
    builtin = replace(builtin, argv=(*builtin.argv, *TRAINING, "--data", str(folder / "games/out/games-00000.npz")))
    program = ("{python}", EXACT_TRAINER, str(folder / "hold-{work}-"))
    held = replace(builtin, argv=(*TORCHRUN, *program, *builtin.argv[3:]))
    try:
        nodes.start_nodes()
        nodes.leader().propose(
            change_setting("timing", TIMING),
            change_setting("template/builtin", builtin),
            change_setting("template/held", held),
        )
        yield nodes
    finally:
        nodes.stop()


def cli(cluster: TestCluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "ringrift_cluster", *arguments, "--api", cluster.leader().url]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def wait_for_completion(cluster: TestCluster, work: str) -> dict[str, Any]:
    def finished() -> dict[str, Any] | None:
        view: dict[str, Any] = cluster.nodes["f1"].get(f"/work/{work}")
        is_over = view["work"]["finished_at_ms"] and all(member["finished_at_ms"] for member in view["members"])
        return view if is_over else None

    view = wait_until(finished, f"{work} to finish", PATIENCE_S)
    assert view["work"]["status"] == "completed", view["work"]["reason"]
    return view


def assert_weights_of_one_process(cluster: TestCluster, folder: Path, view: dict[str, Any]) -> None:
    import torch

    (output,) = view["job"]["outputs"]
    response = httpx.get(f"{cluster.nodes[view['job']['peer']].url}/artifacts/{output['digest']}", trust_env=False)
    (folder / "gang.pt").write_bytes(response.raise_for_status().content)
    paths = (folder / "gang.pt", folder / "alone/out/model.pt")
    together, alone = (torch.load(path, weights_only=True)["weights"] for path in paths)
    print("largest difference of a weight:", max(float((together[key] - alone[key]).abs().max()) for key in alone))
    torch.testing.assert_close(together, alone, rtol=0, atol=1e-6)


def hold_training(cluster: TestCluster, folder: Path, work: str) -> tuple[Path, list[psutil.Process]]:
    """Start a gang and wait until it is halfway. Return the file that holds it there, and each rank's process."""
    hold = folder / f"hold-{work}-"
    hold.touch()
    cluster.leader().propose(AddWork(work, "training", GAME, template="held", params=PARAMS, needs=Needs(nodes=2)))

    def process_id(rank: int) -> str:
        path = Path(f"{hold}{rank}")
        return wait_until(lambda: path.exists() and path.read_text(), f"rank {rank} to reach step 30", PATIENCE_S) or ""

    return hold, [psutil.Process(int(process_id(rank))) for rank in (0, 1)]


def is_gone(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def assert_resumed_on_both_ranks(cluster: TestCluster, work: str) -> None:
    for rank in ("0", "1"):
        assert f"rank {rank} starts at step 30" in cli(cluster, "logs", work, "--rank", rank).stdout


def test_the_built_in_template_starts_torchrun_for_an_item_with_two_nodes(cluster: TestCluster, folder: Path) -> None:
    params = (f"--param={name}={value}" for name, value in PARAMS.items())
    options = ("--config", GAME, "--force", "--template", "builtin", "--needs", "nodes=2", *params)
    added = cli(cluster, "work", "add", "training", "--id", "plain", *options)
    assert added.returncode == 0, added.stderr
    view = wait_for_completion(cluster, "plain")
    assert {member["peer"] for member in view["members"]} == {"f1", "f2"}
    assert view["work"]["counts"] == {"steps": STEPS, "samples": STEPS * 33}
    loss_alone = programs.result(folder / "alone")["metrics"]["validation_policy_loss"]
    assert float(view["work"]["metrics"]["validation_policy_loss"]) == pytest.approx(float(loss_alone), abs=0.1)
    assert cli(cluster, "logs", "plain", "--rank", "2").returncode != 0


def test_the_ringrift_template_starts_its_trainer_on_both_nodes(cluster: TestCluster, folder: Path) -> None:
    template = replace(load_builtin_template("train-distributed"), tree=str(STAND_INS))
    cluster.leader().propose(change_setting("template/train-distributed", template))
    options = ("--config", "hex8_2p", "--force", "--template", "train-distributed", "--needs", "nodes=2")
    data = f"data={folder / 'games/out/games-00000.npz'}"
    added = cli(cluster, "work", "add", "training", "--id", "ringrift", *options, "--input", data, "--param=epochs=2")
    assert added.returncode == 0, added.stderr
    view = wait_for_completion(cluster, "ringrift")
    assert (view["work"]["counts"], view["work"]["attempts"]) == ({"epochs": 2}, 1)


def test_a_killed_member_stops_the_gang_which_resumes_from_its_checkpoint(cluster: TestCluster, folder: Path) -> None:
    hold, (first, second) = hold_training(cluster, folder, "killed")
    sockets = (entry for process in (first, *first.parents()[:1]) for entry in process.net_connections("tcp"))
    assert {entry.laddr[0] for entry in sockets if entry.status == psutil.CONN_LISTEN} == {"127.0.0.1"}
    second.kill()
    wait_until(lambda: is_gone(first), "rank 0 to be stopped", 60.0)
    hold.unlink()
    view = wait_for_completion(cluster, "killed")
    # The outside kill consumes no attempt, although torchrun stands between the worker and its node.
    assert (view["work"]["grants"], view["work"]["attempts"]) == (2, 1)
    assert not view["work"]["failed_on"]
    assert_resumed_on_both_ranks(cluster, "killed")
    assert_weights_of_one_process(cluster, folder, view)


@contextlib.contextmanager
def frozen(node: NodeProcess) -> Iterator[None]:
    """Suspend a node and all processes of its jobs."""
    assert node.process is not None
    root = psutil.Process(node.process.pid)
    processes = [root, *root.children(recursive=True)]
    try:
        for process in processes:
            process.suspend()
        yield
    finally:
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.resume()


def test_a_frozen_member_stops_the_gang_at_no_cost_of_an_attempt(cluster: TestCluster, folder: Path) -> None:
    hold, (first, second) = hold_training(cluster, folder, "frozen")
    leader = cluster.leader()
    with frozen(cluster.nodes[leader.get("/work/frozen")["members"][1]["peer"]]):
        hold.unlink()  # Rank 0 now blocks in a collective operation.
        wait_until(lambda: is_gone(first), "rank 0 to be stopped", 60.0)
        wait_until(lambda: leader.get("/work/frozen")["work"]["status"] == "pending", "the lease to expire", 60.0)
    view = wait_for_completion(cluster, "frozen")
    assert is_gone(second)
    # The thawed node may release its first new job, because its last contact with the leader is not recent.
    assert view["work"]["grants"] >= 2
    assert (view["work"]["attempts"], view["work"]["failed_on"]) == (1, [])
    assert_resumed_on_both_ranks(cluster, "frozen")
    assert_weights_of_one_process(cluster, folder, view)


def test_a_failover_at_the_barrier_does_not_disturb_the_gang(cluster: TestCluster) -> None:
    program = "import json, os; json.dump(dict(metrics=dict(port=os.getenv('MASTER_PORT'))), open('result.json', 'w'))"
    leader = cluster.leader()
    with frozen(cluster.nodes["f2"]):
        leader.propose(
            change_setting("template/port", Template(argv=("{python}", "-c", program))),
            AddWork("barrier", "task", template="port", needs=Needs(nodes=2)),
        )
        wait_until(
            lambda: any(job["gang"]["ready"] for job in leader.get("/work/barrier")["members"]), "f1 to be ready"
        )
        assert not any(member["started_at_ms"] for member in leader.get("/work/barrier")["members"])
        leader.kill()
    view = wait_for_completion(cluster, "barrier")
    assert (view["work"]["grants"], view["work"]["metrics"]["port"]) == (1, str(view["members"][1]["gang"]["port"]))
    leader.start()
    wait_until(lambda: leader.get("/status")["ready"], "the voter to return", 60.0)


def test_two_ranks_reach_the_weights_of_one_process_despite_a_failover(cluster: TestCluster, folder: Path) -> None:
    hold, _ = hold_training(cluster, folder, "failover")
    leader = cluster.leader()
    leader.kill()
    hold.unlink()
    view = wait_for_completion(cluster, "failover")
    assert (view["work"]["grants"], view["work"]["attempts"]) == (1, 1)
    assert_weights_of_one_process(cluster, folder, view)
    cluster.wait_for_same_digest()
