"""Compares models whose self-play searched to different depths, after the same games and steps or the same time.

    python -m tests.bench.search_depth GAME --games 1000 [--simulations 8 32] [--seeds 1 2]
    python -m tests.bench.search_depth GAME --minutes 5

Self-play and training alternate in one process, with the defaults of a config on CPUs. Each new model plays the next
games. The last model of each depth then plays 200 games against that of the previous depth, both with 64 simulations.
"""

from __future__ import annotations

import argparse
import io
import itertools
import math
import tempfile
import time
from collections.abc import Mapping
from contextlib import redirect_stdout
from pathlib import Path
from types import ModuleType

from msgspec.structs import replace

from executors.game_rules.openspiel_rules import measure_game_properties
from executors.workloads import games, init, selfplay, training
from executors.workloads.contract import StopSignal
from ringrift_cluster.controllers.training.train import compute_scheduled_training_params
from ringrift_cluster.extensions.learner import openspiel_settings
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig
from statemachine.work.window_size import compute_window_size_in_games
from tests.bench.openspiel import KEY
from tests.bench.openspiel_strength import play_models

#: Runs with different seeds share no job's seed.
JOB_SEEDS_PER_RUN = 100_000


def build_config(rules: str, simulations: int) -> GameConfig:
    properties = measure_game_properties(rules)
    defaults = openspiel_settings.choose_default_hyperparameters(properties)
    return openspiel_settings.build_openspiel_game_config(properties, replace(defaults, simulations=simulations))


def run_program(program: ModuleType, directory: Path, seed: int, params: Mapping[str, object], *words: str) -> Path:
    """Run a built-in program, and return its output directory."""
    job_directory = tempfile.mkdtemp(dir=directory)
    options = [f"--{name.replace('_', '-')}={value}" for name, value in params.items()]
    with redirect_stdout(io.StringIO()):
        program.main(
            [f"--config={KEY}", f"--seed={seed}", f"--job-dir={job_directory}", *options, *words], StopSignal()
        )
    return Path(job_directory) / "out"


def train_model(config: GameConfig, directory: Path, seed: int, max_games: float, max_minutes: float) -> Path:
    """Train until either limit is reached, and return the last model."""
    job_seeds = itertools.count(seed * JOB_SEEDS_PER_RUN)
    model = run_program(init, directory, next(job_seeds), config.initial.params) / "model.pt"
    generation_games = config.training.games_between
    outputs: list[Path] = []
    totals = Totals(KEY)
    start_s = time.process_time()
    while totals.games < max_games and time.process_time() - start_s < 60 * max_minutes:
        params = {**config.selfplay.stage.params, "games": generation_games, "model": model}
        outputs.append(run_program(selfplay, directory, next(job_seeds), params))
        totals = Totals(KEY, games=totals.games + generation_games, games_at_training=totals.games)
        window_jobs = math.ceil(compute_window_size_in_games(config.training, totals.games) / generation_games)
        data = [f"--data={path}" for output in outputs[-window_jobs:] for path in sorted(output.glob("*.npz"))]
        params = {**config.training.stage.params, **compute_scheduled_training_params(config, totals), "init": model}
        model = run_program(training, directory, next(job_seeds), params, *data) / "model.pt"
    simulations = config.selfplay.stage.params["simulations"]
    print(f"{simulations} simulations: {totals.games} games in {time.process_time() - start_s:.0f} CPU s", flush=True)
    return model


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", help="such as othello or hex(board_size=6)")
    limits = parser.add_mutually_exclusive_group(required=True)
    limits.add_argument("--games", type=int, default=math.inf)
    limits.add_argument("--minutes", type=float, default=math.inf)
    parser.add_argument("--simulations", type=int, nargs="+", default=[8, 32])
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2])
    args = parser.parse_args()
    game = games.load(KEY, args.game)
    configs = {simulations: build_config(args.game, simulations) for simulations in args.simulations}
    for seed in args.seeds:
        with tempfile.TemporaryDirectory(prefix="depth-") as folder:
            models = {
                simulations: train_model(config, Path(folder), seed, args.games, args.minutes)
                for simulations, config in configs.items()
            }
            for shallow, deep in itertools.pairwise(models):
                result = play_models(game, models[deep], models[shallow])
                print(f"RESULT seed {seed}, {deep} against {shallow} simulations: {result}", flush=True)


if __name__ == "__main__":
    main()
