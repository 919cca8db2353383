"""Play a match between two players in a RingRift checkout, using its script `evaluate_ai_models.py`.

    compare_models.py A B [--engine policy_only] [--temperature 0.5] --board BOARD [script options]

A and B are model files, `heuristic` or `random`. If either is a set of heuristic weights (JSON text or a JSON file),
both sides use the heuristic of `run_gpu_selfplay.py`, because only that heuristic accepts weights.

Without this adapter, the script creates its players for square8 regardless of the board, falls back to random moves
if a model fails, and scores an aborted game as a draw.
"""

from __future__ import annotations

import argparse
import functools
import json
import sys
from pathlib import Path
from typing import Any

from app.ai import policy_only_ai
from scripts import evaluate_ai_models as script

BASELINES = {"heuristic": "baseline_heuristic", "random": "random"}
#: Side length of each board. For a hexagonal board, the side length of the enclosing square.
BOARD_SIZES = {"square8": 8, "hex8": 9, "square19": 19, "hexagonal": 25}
MAX_MOVES = 500


def load_heuristic_weights(player: str) -> dict[str, float] | None:
    """Return the player's heuristic weights, or None if the player is a model."""
    if player == "heuristic":
        return {}
    if not player.startswith("{"):
        if not (file := Path(player)).is_file():
            return None
        with file.open("rb") as opened:
            if opened.read(1) != b"{":
                return None
        player = file.read_text()
    weights: dict[str, float] = json.loads(player)["profiles"]["best"]["weights"]
    return weights


def play_heuristic_match(a: dict[str, float], b: dict[str, float], board: str, options: list[str]) -> None:
    """Play all games in one batch, rotating player A through the seats, and write the result in the script's format."""
    from scripts import run_gpu_selfplay

    parser = argparse.ArgumentParser()
    parser.add_argument("--num-players", type=int, default=2)
    parser.add_argument("--games", type=int, required=True)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--output", type=Path, required=True)
    args, _ = parser.parse_known_args(options)
    run_gpu_selfplay.torch.manual_seed(args.seed)
    seats = [game % args.num_players for game in range(args.games)]
    players = [[a if seat == a_seat else b for seat in range(args.num_players)] for a_seat in seats]
    runner = run_gpu_selfplay.GPUSelfPlayGenerator(
        board_size=BOARD_SIZES[board],
        num_players=args.num_players,
        batch_size=args.games,
        board_type=board,
        use_heuristic_selection=True,
    ).runner
    winners = runner.run_games(weights_list=players, max_moves=MAX_MOVES, emit_events=False)["winners"]
    draws = winners.count(0)
    wins = sum(winner == a_seat + 1 for winner, a_seat in zip(winners, seats, strict=True))
    results = {"player1_wins": wins, "player2_wins": args.games - draws - wins, "draws": draws}
    args.output.write_text(json.dumps({"config": {"games": args.games}, "results": results}))


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("a")
    parser.add_argument("b")
    parser.add_argument("--engine", default="policy_only")
    parser.add_argument("--temperature", type=float, default=0.5)
    parser.add_argument("--board", required=True)
    args, script_args = parser.parse_known_args()
    if "--help" in script_args:
        parser.print_help()
    weights_a, weights_b = load_heuristic_weights(args.a), load_heuristic_weights(args.b)
    if weights_a or weights_b:
        if weights_a is None or weights_b is None:
            sys.exit("heuristic weights can only play against other weights or the default heuristic, not a model")
        return play_heuristic_match(weights_a, weights_b, args.board, script_args)
    play = script.play_single_game

    def play_to_the_end(*players: Any, **settings: Any) -> Any:
        game = play(*players, **settings)
        return sys.exit(f"a game was aborted: {game.error}") if game.error else game

    script.play_single_game = play_to_the_end
    policy_only_ai.logger.warning = sys.exit
    script.AIConfig = functools.partial(script.AIConfig, policy_temperature=args.temperature)
    for player in (script.PolicyOnlyAI, script.GumbelMCTSAI):
        player.__init__.__defaults__ = (script.BoardType(args.board),)
    a, b = (BASELINES.get(name, args.engine) for name in (args.a, args.b))
    sys.argv[1:] = ["--player1", a, "--player2", b, "--checkpoint", args.a, "--checkpoint2", args.b]
    sys.argv += ["--board", args.board, *script_args]
    sys.exit(script.main())


if __name__ == "__main__":
    main()
