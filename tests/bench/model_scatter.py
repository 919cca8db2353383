"""Measures how much the strength of consecutive models scatters around their trend.

    python -m tests.bench.model_scatter GAME CONFIG MODEL MODEL MODEL... [--games 400] [--simulations 4]

Each model plays its predecessor. The variance of these Elo differences, less that of the games, is twice the variance
of a model. Get the models with `ringrift-node models get CONFIG gN` before retention deletes them.
"""

from __future__ import annotations

import argparse
import itertools
import math
import statistics
from pathlib import Path

from executors.workloads import games
from tests.bench.gtp_opponents import Z_95
from tests.bench.long_run import convert_score_to_elo
from tests.bench.openspiel_strength import play_models


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", help="such as othello or go(board_size=7)")
    parser.add_argument("config", help="the config that trained the models")
    parser.add_argument("models", type=Path, nargs="+", metavar="MODEL", help="consecutive generations, oldest first")
    parser.add_argument("--games", type=int, default=400, help="games of each match")
    parser.add_argument("--simulations", type=int, default=4, help="default: those of a gate on CPUs")
    args = parser.parse_args()
    if len(args.models) < 3:
        parser.error(f"expected at least 3 models, got {len(args.models)}")
    game = games.load(args.config, args.game)
    gains, game_variances = [], []
    for earlier, later in itertools.pairwise(args.models):
        result = play_models(game, later, earlier, args.games // 2, args.simulations)
        low_elo, high_elo = map(convert_score_to_elo, result.interval)
        gains.append(convert_score_to_elo(result.score))
        game_variances.append(((high_elo - low_elo) / (2 * Z_95)) ** 2)
        print(f"{later.stem} against {earlier.stem}: {gains[-1]:+.0f} Elo, {result}", flush=True)
    model_variance = max(statistics.variance(gains) - statistics.mean(game_variances), 0) / 2
    print(f"RESULT {statistics.mean(gains):+.1f} Elo per generation; scatter {math.sqrt(model_variance):.0f} Elo")


if __name__ == "__main__":
    main()
