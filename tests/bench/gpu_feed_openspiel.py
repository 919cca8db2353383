"""The part of `gpu_feed` that compares an OpenSpiel job with the default GPU settings to the job of release 0.7.0."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from executors.game_rules import openspiel_rules
from executors.workloads import games
from executors.workloads.search_processes import count_processes_for_cores
from ringrift_cluster.extensions.learner import openspiel_settings
from statemachine.settings.search_depth import MAX_TREE_POSITIONS
from tests.bench import gpu_feed_job
from tests.bench.gpu_feed_job import Event
from tests.bench.gpu_feed_replay import SimulatedGpu, replay_shared_job
from tests.compat.upgrade import ROOT, unpack

RELEASE = "81eda71"
#: The comparison uses this network for both sides.
CHANNELS, BLOCKS = 96, 8
CORES = 8
#: The wall time of a turn, for each game of a job. The jobs therefore end at about the same time.
TURN_S_PER_GAME = 0.004


class Variant(NamedTuple):
    name: str
    tree: Path
    games: int
    options: Sequence[str]


class Recording(NamedTuple):
    startup_s: float
    events: list[Event]

    @classmethod
    def read(cls, path: Path) -> Recording:
        content = json.loads(path.read_text())
        return cls(content["startup_s"], [Event(*event) for event in content["events"]])

    @property
    def positions(self) -> int:
        return sum(event.positions for event in self.events)

    @property
    def cpu_s(self) -> float:
        return sum(event.cpu_s for event in self.events)


def run_alternately(variants: Sequence[Variant], directory: Path) -> None:
    """Run the jobs in short turns, so that other load on the machine affects them alike."""
    running: list[tuple[Variant, subprocess.Popen[bytes]]] = []
    try:
        for variant in variants:
            command = [sys.executable, gpu_feed_job.__file__, "--job-dir", str(directory / variant.name)]
            command += [f"--games={variant.games}", *variant.options]
            # Without PYTHONSAFEPATH, the other benchmarks beside the script could hide installed modules.
            variables = {"PYTHONPATH": str(variant.tree), "PYTHONSAFEPATH": "1", "CUDA_VISIBLE_DEVICES": ""}
            environment = os.environ | variables | {"OMP_NUM_THREADS": "1"}
            process = subprocess.Popen(command, cwd=variant.tree, env=environment, process_group=0)
            running.append((variant, process))
            os.killpg(process.pid, signal.SIGSTOP)
        while running:
            variant, process = running[0]
            os.killpg(process.pid, signal.SIGCONT)
            try:
                exit_code = process.wait(max(TURN_S_PER_GAME * variant.games, 0.2))
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGSTOP)
                running.append(running.pop(0))
                continue
            running.pop(0)
            if exit_code:
                sys.exit(f"The job {variant.name} exited with code {exit_code}.")
    finally:
        for _, process in running:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def record_jobs(rules: str, directory: Path, job_games: int | None, batch: int | None, depth: int | None) -> int:
    """Record one search process of each release, and return the games that it has played.

    The process plays its whole share of a job, including the last games, which do not fill a batch. At a higher depth,
    a job has fewer games and a smaller batch, as in a cluster.
    """
    sizes = openspiel_settings.choose_default_hyperparameters(openspiel_rules.measure_game_properties(rules), gpu=True)
    depth = depth or sizes.simulations
    batch = batch or min(sizes.concurrent_games, MAX_TREE_POSITIONS // depth)
    job_games = job_games or sizes.games_between * sizes.simulations // depth
    share_games = max(job_games // count_processes_for_cores(CORES), 1)
    options = ["--config=bench", f"--openspiel={rules}", "--engine=gumbel-mcts", "--foresight=off", "--processes", "1"]
    options += [f"--opening-plies={sizes.selfplay_plies}", f"--simulations={depth}", f"--batch={batch}"]
    trees = {"release": unpack(RELEASE, directory / "tree"), "current": ROOT}
    run_alternately([Variant(name, tree, share_games, options) for name, tree in trees.items()], directory)
    return share_games


def report_comparison(rules: str, directory: Path, share_games: int, startup_s: float) -> float:
    """Print the measured costs and the simulated jobs. Return how many times as fast today's job plays."""
    game = games.load("bench", rules)
    gpu = SimulatedGpu.for_network(game.height * game.width, CHANNELS, BLOCKS)
    processes = count_processes_for_cores(CORES)
    print(f"SIMULATED H100, {gpu.positions_per_s:,.0f} positions per second, {startup_s:g} s between jobs.")
    print("CPU microseconds per position: the search and the inference are MEASURED; the launches are ASSUMED.")
    durations_s = []
    for name in ("release", "current"):
        search, inference = (Recording.read(directory / name / file) for file in ("search-0.json", "main.json"))
        job = replay_shared_job(gpu, search.events, processes, inference.cpu_s / inference.positions)
        durations_s.append(job.duration_s)
        share = job.useful_s / (job.duration_s + search.startup_s + startup_s)
        print(
            f"{name}: search {1e6 * search.cpu_s / search.positions:.1f}, "
            f"inference {1e6 * inference.cpu_s / inference.positions:.1f}; {search.positions:,} positions per process; "
            f"{CORES} cores play {processes * share_games:,} games in {job.duration_s:.1f} s; device {share:.1%} busy, "
            f"{job.positions_per_pass:.0f} positions per pass, "
            f"inference core {job.inference_cpu_s / job.duration_s:.0%} busy"
        )
    print(f"today's job plays {durations_s[0] / durations_s[1]:.2f} times as fast")
    return durations_s[0] / durations_s[1]
