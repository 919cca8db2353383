"""A real node runs the built-in programs on a simulated GPU, whose driver does not list the desktop."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from tests.support.gpu_cards import RTX_4090, format_card_uuid, hide_processes
from tests.support.node_processes import TestCluster
from tests.support.simulated_cuda import read_cuda_usage, simulate_cuda_machine
from tests.support.waiting import wait_until

PROGRAMS = {f"executors.workloads.{name}" for name in ("selfplay", "training", "evaluation")}
#: Less data and RAM than the defaults, which suit a real GPU machine.
SMALLER_SETTINGS = (
    "training.games_between=256",
    "training.stage.needs.ram_bytes=1000000000",
    "selfplay.stage.needs.ram_bytes=1000000000",
    "gate.stage.needs.ram_bytes=1000000000",
)


@pytest.mark.cluster
@pytest.mark.long("test-gpu")
def test_a_game_created_for_gpus_plays_trains_and_evaluates_on_the_gpu(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=1, followers=1)
    cluster.configure_nodes()
    gpu_node = cluster.nodes["f1"]
    gpu_node.environment = simulate_cuda_machine(tmp_path / "gpu", hide_processes(RTX_4090))
    gpu_node.preloaded = False  # The loader reads LD_LIBRARY_PATH only when a process starts.
    try:
        cluster.start_nodes()
        voter = cluster.leader()
        sizes = ("--channels=8", "--blocks=1", "--simulations=2")
        for words in (
            ("settings", "change", "limits", "tolerated_gpu_bytes=2GiB"),
            ("configs", "create", "ttt", "--openspiel=tic_tac_toe", "--gpu", *sizes),
            ("settings", "change", "config/ttt", *SMALLER_SETTINGS),
        ):
            result = CliRunner().invoke(app, words, env={"RINGRIFT_API": voter.url})
            assert result.exit_code == 0, result.output

        def has_run_each_program() -> bool:
            ended_jobs = voter.get("/jobs?ended=true&limit=1000")["ended_jobs"]
            assert not [job["error"] for job in ended_jobs if job["actual"] == "failed"]
            usages = [usage for usage in read_cuda_usage(tmp_path / "gpu") if usage.operators > 100]
            assert all(usage.gpus == [format_card_uuid(0)] for usage in usages)
            return {word for usage in usages for word in usage.command} >= PROGRAMS

        wait_until(has_run_each_program, "self-play, training and evaluation on the GPU", 400)
        (view,) = voter.get("/gpus")["gpus"]
        assert (view["gpu"].get("fault", ""), view["gpu"]["foreign_bytes"]) == ("", 2 << 30)
    finally:
        cluster.stop()
