"""Measures the built-in programs without a node, with the sizes of a new config on GPUs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from executors.game_rules.openspiel_rules import measure_game_properties
from executors.machine.cgroups import count_usable_cores
from executors.workloads.search_processes import count_processes_for_cores
from ringrift_cluster.extensions.learner.openspiel_settings import GPU_SELFPLAY_CORES, choose_default_hyperparameters
from tests.bench.gpu.sampler import format_load, format_peak_memory, sample_gpu

ROOT = Path(__file__).parents[3]
CONFIG = "benchmark"
RANDOM_GAMES = 2_000


class Programs:
    def __init__(self, game: str, gpu_index: int, folder: Path, model: Path, steps: int) -> None:
        self.sizes = choose_default_hyperparameters(measure_game_properties(game), gpu=True)
        self._game_arguments = [f"--config={CONFIG}", f"--openspiel={game}"]
        self._gpu_index, self._folder, self._model, self._steps = gpu_index, folder, model, steps
        self._run_program("selfplay", "random", "--engine=random", f"--games={RANDOM_GAMES}")
        self._data = [f"--data={path}" for path in sorted(folder.glob("random/out/*.npz"))]
        if not model.exists():
            # An untrained network has constant outputs, with which a search builds unusually flat trees.
            network = f"--channels={self.sizes.channels}", f"--blocks={self.sizes.blocks}", "--architecture=2"
            self._run_program("init", "new", *network)
            self._run_program("training", "first", f"--init={folder}/new/out/model.pt", *self._data, f"--steps={steps}")
            (folder / "first/out/model.pt").rename(model)

    def _run_program(self, program: str, name: str, *arguments: str) -> Any:
        command = [sys.executable, "-m", f"executors.workloads.{program}", *self._game_arguments, *arguments]
        job_dir = self._folder / name
        subprocess.run([*command, f"--job-dir={job_dir}"], check=True, stdout=subprocess.DEVNULL)
        return json.loads((job_dir / "result.json").read_bytes())

    def _run_probe(self, tree: Path, program: str, *arguments: str) -> dict[str, float]:
        command = [sys.executable, "-P", str(Path(__file__).with_name("probe.py")), program, *self._game_arguments]
        search_path = os.pathsep.join(filter(None, [str(tree), os.environ.get("PYTHONPATH")]))
        with sample_gpu(self._gpu_index) as samples:
            output = subprocess.check_output([*command, *arguments], env=os.environ | {"PYTHONPATH": search_path})
        figures: dict[str, float] = json.loads(output.splitlines()[-1])
        print(f"  {'This checkout' if tree == ROOT else 'Baseline'}: {format_peak_memory(samples)}")
        print(*(f"    {value:>11,.1f} {name}" for name, value in figures.items()), sep="\n")
        return figures

    def _compare_with_baseline(self, baseline: Path | None, program: str, *arguments: str) -> None:
        figures = self._run_probe(ROOT, program, *arguments)
        if baseline:
            earlier_figures = self._run_probe(baseline, program, *arguments)
            for name in (name for name in figures if "per second" in name):
                print(f"  {figures[name] / earlier_figures[name]:.2f} times the baseline's {name}")

    def measure_training(self, baseline: Path | None) -> None:
        schedule = f"--steps={self._steps}", f"--batch-size={self.sizes.batch_size}"
        job_dir = f"--job-dir={self._folder / 'training'}"
        self._compare_with_baseline(baseline, "training", f"--init={self._model}", *self._data, *schedule, job_dir)

    def measure_inference(self, baseline: Path | None) -> None:
        self._compare_with_baseline(baseline, "inference", f"--model={self._model}")

    def measure_match(self) -> None:
        players = f"--a={self._model}", f"--b={self._model}", f"--simulations={self.sizes.harness_simulations}"
        started_s = time.monotonic()
        with sample_gpu(self._gpu_index) as samples:
            size = f"--groups={self.sizes.groups_per_job}"
            games = self._run_program("evaluation", "match", *players, size)["counts"]["games"]
        duration_s = time.monotonic() - started_s
        print(f"  {games} games in {duration_s:.1f} s; {format_load(samples)}, {format_peak_memory(samples)}")

    def measure_selfplay(self, job_games: int | None) -> float:
        """Run as many jobs as a node would, and return the searched moves per second without the start-up."""
        job_cores = min(GPU_SELFPLAY_CORES, count_usable_cores())
        job_count, sizes = count_usable_cores() // job_cores, self.sizes
        arguments = [
            *(f"--model={self._model}", f"--simulations={sizes.simulations}", f"--batch={sizes.concurrent_games}"),
            *(f"--games={job_games or sizes.games_per_job}", f"--opening-plies={sizes.selfplay_plies}"),
            f"--processes={count_processes_for_cores(job_cores)}",
        ]

        def play_games(seed: int) -> tuple[int, float]:
            result = self._run_program("selfplay", f"selfplay-{seed}", *arguments, f"--seed={seed}")
            counts = result["counts"]
            return counts["positions"], counts["games"] / float(result["metrics"]["games_per_second"])

        started_s = time.monotonic()
        with sample_gpu(self._gpu_index) as samples, ThreadPoolExecutor(job_count) as threads:
            moves, durations_s = zip(*threads.map(play_games, range(job_count)), strict=True)
        total_s, play_s = time.monotonic() - started_s, max(durations_s)
        print(f"  {job_count} jobs with {job_cores} cores each: {sum(moves) / play_s:,.0f} moves per second")
        print(f"  {play_s:.1f} s of play after {total_s - play_s:.1f} s; {format_load(samples, total_s - play_s)}")
        print(f"  {format_peak_memory(samples)} for all jobs")
        return sum(moves) / play_s
