"""Run self-play with any engine of a RingRift checkout, using its script `run_self_play_soak.py`.

    engine_selfplay.py MODEL [--engine policy-only] [--opponent heuristic] [--nnue FILE] [--think-ms 100]
        [--simulations 64] --board-type BOARD --num-players N --seed S [script options]

Without this adapter, the script passes no model to its players and falls back to the heuristic if a model is missing.
"""

from __future__ import annotations

import argparse
import importlib
import os
import random
import sys
from pathlib import Path
from typing import Any

from app.models import AIConfig, BoardType
from scripts import run_self_play_soak as script

#: Module and class name of each engine's player.
PLAYERS = {
    "random": ("random_ai", "RandomAI"),
    "heuristic": ("heuristic_ai", "HeuristicAI"),
    "maxn": ("maxn_ai", "MaxNAI"),
    "brs": ("maxn_ai", "BRSAI"),
    "mcts": ("mcts_ai", "MCTSAI"),
    "gumbel-mcts": ("gumbel_mcts_ai", "GumbelMCTSAI"),
    "policy-only": ("policy_only_ai", "PolicyOnlyAI"),
    "nn-descent": ("descent_ai", "DescentAI"),
    "nn-minimax": ("minimax_ai", "MinimaxAI"),
    "nnue-guided": ("minimax_ai", "MinimaxAI"),
}
ENGINES_WITHOUT_MODEL = ("random", "heuristic", "maxn", "brs")
#: Engines that `mixed` samples once per game and `diverse` samples once per seat. gumbel-mcts is included only with a
#: GPU, because a game takes minutes on a CPU.
MIXED_ENGINES = tuple(
    engine
    for engine in PLAYERS
    if engine != "nnue-guided" and (engine != "gumbel-mcts" or os.environ.get("CUDA_VISIBLE_DEVICES"))
)
#: Engines whose constructor takes the board type. The other engines work on any board.
ENGINES_WITH_BOARD_ARGUMENT = ("gumbel-mcts", "policy-only")
#: Settings that make the heuristic evaluate only a few moves, so that a game takes seconds instead of minutes.
FAST_HEURISTIC_SETTINGS = {"heuristic_eval_mode": "light", "training_move_sample_limit": 16}


class ModelEvaluator:
    """Evaluates positions with the model, through the interface that the minimax search expects."""

    def __init__(self, player: int, config: Any, board: Any) -> None:
        from app.ai.neural_net import NeuralNetAI

        self.player = player
        self.net = NeuralNetAI(player, config, board_type=board)

    def evaluate_mutable(self, state: Any) -> float:
        position = state.to_immutable()
        values, _ = self.net.evaluate_batch([position])
        return float(values[0]) * (10_000 if position.current_player == self.player else -10_000)


def create_player(engine: str, number: int, seed: int, args: argparse.Namespace) -> Any:
    """Create the player for a seat. Exit if its model cannot be loaded."""
    module_name, class_name = PLAYERS[engine]
    module: Any = importlib.import_module(f"app.ai.{module_name}")
    if engine not in ENGINES_WITHOUT_MODEL:
        module.logger.warning = sys.exit  # Otherwise a player whose model fails would continue without it.
    board = BoardType(args.board_type)
    model = str(Path(args.nnue).absolute().with_suffix("")) if engine == "nnue-guided" and args.nnue else None
    config = AIConfig(
        difficulty=5,
        think_time=args.think_ms,
        randomness=1.0 if engine == "random" else 0.05,
        rng_seed=seed % (1 << 31),
        use_neural_net=engine not in ENGINES_WITHOUT_MODEL,
        nn_model_id=model if engine == "nnue-guided" else args.model,
        board_type=board.value,
        gumbel_simulation_budget=args.simulations,
        **(FAST_HEURISTIC_SETTINGS if engine == "heuristic" else {}),
    )
    if engine == "nnue-guided":
        from app.ai.nnue import load_nnue_model

        if load_nnue_model(board, args.num_players, model, allow_fresh=False) is None:
            sys.exit("nnue-guided: the checkout has no NNUE model for this board; provide one as the input 'nnue'")
    player = getattr(module, class_name)(number, config, *([board] if engine in ENGINES_WITH_BOARD_ARGUMENT else []))
    if engine == "nn-minimax":
        player.nnue_evaluator, player.use_nnue = ModelEvaluator(number, config, board), True
        player._pending_nnue_init = False
    return player


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("model")
    parser.add_argument("--engine", choices=(*PLAYERS, "mixed", "diverse"), default="policy-only")
    parser.add_argument("--opponent", choices=("champion", "heuristic"), default="champion")
    parser.add_argument("--nnue")
    parser.add_argument("--think-ms", type=int, default=100, help="search time per move, in milliseconds")
    parser.add_argument("--simulations", type=int, default=64, help="gumbel-mcts simulations per move")
    parser.add_argument("--board-type", required=True)
    parser.add_argument("--num-players", type=int, required=True)
    parser.add_argument("--seed", type=int, required=True)
    options, script_args = parser.parse_known_args()
    if "--help" in script_args:
        parser.print_help()

    def players(game: int, numbers: list[int], *_: Any, **__: Any) -> tuple[dict[int, Any], dict[str, Any]]:
        rng = random.Random(options.seed + game)
        engines = [options.engine] * len(numbers)
        if options.engine == "mixed":
            engines = [rng.choice(MIXED_ENGINES)] * len(numbers)
        elif options.engine == "diverse":
            engines = [rng.choice(MIXED_ENGINES) for _ in numbers]
        if options.opponent == "heuristic":
            engines = ["heuristic" if (game + seat) % 2 else engine for seat, engine in enumerate(engines)]
        # Seed the players explicitly, because the script would seed them from the clock.
        first_seed = options.seed + game * len(numbers)
        engine_by_player = dict(zip(numbers, engines, strict=True))
        player_by_number = {
            n: create_player(engine, n, first_seed + seat, options)
            for seat, (n, engine) in enumerate(engine_by_player.items())
        }
        return player_by_number, {f"player_{n}_ai_type": engine for n, engine in engine_by_player.items()}

    parse = script._parse_args

    def parse_args() -> argparse.Namespace:
        args: argparse.Namespace = parse()
        args.engine_mode = options.engine  # The script records this value with each game.
        return args

    script._build_mixed_ai_pool = players
    script._parse_args = parse_args
    os.environ["RINGRIFT_REQUIRE_NEURAL_NET"] = "1"
    board = ["--board-type", options.board_type, "--num-players", str(options.num_players)]
    sys.argv = [script.__file__, *board, "--seed", str(options.seed), *script_args]
    script.main()


if __name__ == "__main__":
    main()
