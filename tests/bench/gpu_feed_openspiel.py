"""The part of `gpu_feed` that compares an OpenSpiel job with the default GPU settings to the job of release 0.4.0."""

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
from tests.bench import gpu_feed_job
from tests.bench.gpu_feed_job import Event
from tests.bench.gpu_feed_replay import SimulatedGpu, busy_share, replay_shared_job
from tests.compat.upgrade import ROOT, unpack

RELEASE = "8a3e49f"
#: The default GPU settings of that release.
RELEASE_BATCH, RELEASE_SIMULATIONS, RELEASE_JOB_S = 256, 64, 120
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

    def compute_launch_s(self, gpu: SimulatedGpu) -> float:
        return sum(gpu.compute_launch_s(event.positions) for event in self.events)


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


def record_jobs(rules: str, directory: Path, job_games: int | None, batch: int | None) -> None:
    """Record the job of the release, and today's job with one and with two search processes.

    The single search process plays its whole share of a job, including the last games, which do not fill a batch. The
    other processes play one batch each.
    """
    sizes = openspiel_settings.choose_default_hyperparameters(openspiel_rules.measure_game_properties(rules), gpu=True)
    share_games = max((job_games or sizes.games_between) // count_processes_for_cores(CORES), 1)
    batch = batch or sizes.concurrent_games
    common = ["--config=bench", f"--openspiel={rules}", "--engine=gumbel-mcts", "--foresight=off"]
    common.append(f"--opening-plies={sizes.selfplay_plies}")
    released = [*common, f"--simulations={RELEASE_SIMULATIONS}", f"--batch={RELEASE_BATCH}"]
    current = [*common, f"--simulations={sizes.simulations}", f"--batch={batch}"]
    variants = [
        Variant(
            "release", unpack(RELEASE, directory / "tree"), min(RELEASE_BATCH, job_games or RELEASE_BATCH), released
        ),
        Variant("shared-1", ROOT, share_games, [*current, "--processes", "1"]),
        Variant("shared-2", ROOT, 2 * min(batch, share_games), [*current, "--processes", "2"]),
    ]
    run_alternately(variants, directory)


def report_comparison(rules: str, directory: Path, startup_s: float) -> float:
    """Print the measured costs and the simulated shares. Return how many times as busy today's job keeps the GPU."""
    game = games.load("bench", rules)
    gpu = SimulatedGpu.for_network(game.height * game.width, CHANNELS, BLOCKS)
    release = Recording.read(directory / "release/main.json")
    print("CPU microseconds per position. The search and the inference are MEASURED; the launches are ASSUMED.")
    print(
        f"release 0.4.0: search and inference {1e6 * release.cpu_s / release.positions:.1f}, "
        f"launches {1e6 * release.compute_launch_s(gpu) / release.positions:.1f}"
    )
    search_costs, inference_costs = [], []
    for processes in (1, 2):
        job_dir = directory / f"shared-{processes}"
        inference = Recording.read(job_dir / "main.json")
        search_cpu_s = sum(Recording.read(path).cpu_s for path in job_dir.glob("search-*.json"))
        search_costs.append(search_cpu_s / inference.positions)
        inference_costs.append(inference.cpu_s / inference.positions)
        print(
            f"search processes {processes}: search {1e6 * search_costs[-1]:.1f}, "
            f"inference process {1e6 * inference_costs[-1]:.1f}, "
            f"launches {1e6 * inference.compute_launch_s(gpu) / inference.positions:.1f}"
        )
    print(f"SIMULATED H100, {gpu.positions_per_s:,.0f} positions per second, {startup_s:g} s between jobs:")
    release_share = busy_share(gpu, release.events, 1, 0) * RELEASE_JOB_S / (RELEASE_JOB_S + startup_s)
    print(f"release 0.4.0, 1 core: {release_share:.1%} busy")
    # The replay uses the higher of the two measurements of each cost.
    search = Recording.read(directory / "shared-1/search-0.json")
    events = [event._replace(cpu_s=event.cpu_s * max(search_costs) / search_costs[0]) for event in search.events]
    job = replay_shared_job(gpu, events, count_processes_for_cores(CORES), max(inference_costs))
    share = job.useful_s / (job.duration_s + search.startup_s + startup_s)
    print(
        f"today, {CORES} cores: {share:.1%} busy, {share / release_share:.1f} times the release; "
        f"{job.duration_s:.0f} s of play, {job.positions_per_pass:.0f} positions per pass, "
        f"inference core {job.inference_cpu_s / job.duration_s:.0%} busy"
    )
    return share / release_share
