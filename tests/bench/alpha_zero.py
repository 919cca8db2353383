"""Compares an Othello model with OpenSpiel's Python AlphaZero, at equal CPU time for training and for each move.

    python -m tests.bench.alpha_zero PYTHON DIR [--model FILE] [--minutes 15] [--games 100] [--control-games 100]

PYTHON is an interpreter with open-spiel, jax, flax and chex. Both models are kept in DIR, and a finished training run
is not repeated. With --games 0, only OpenSpiel's AlphaZero trains. tests/bench/README.md describes the method.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from executors.workloads import evaluation, games
from executors.workloads.contract import StopSignal
from executors.workloads.engines import Decision, Engine
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from tests.bench.gtp_opponents import MatchResult, deal_openings
from tests.bench.openspiel import SIMULATIONS, searching_player
from tests.bench.openspiel_strength import OPENING_PLIES, ROOT, train_champions
from tests.support.gtp_client import GtpClient

RIVAL_PROGRAM = Path(__file__).with_name("alpha_zero_rival.py")
#: The rival's first simulation only evaluates the root.
MIN_SIMULATIONS = 2
#: The rival makes up for a difference in time over this many moves, which are about two games.
CATCH_UP_MOVES = 60
CONTROL_SIMULATIONS = {"adapted": 16, "unmodified": 4}


@dataclass
class SearchCosts:
    """The totals of one player in a match."""

    moves: int = 0
    simulations: int = 0
    cpu_s: float = 0.0

    def add_move(self, simulations: int, cpu_s: float) -> None:
        self.moves += 1
        self.simulations += simulations
        self.cpu_s += cpu_s

    def __str__(self) -> str:
        return f"{1000 * self.cpu_s / self.moves:.1f} CPU ms and {self.simulations / self.moves:.1f} simulations"


def choose_simulations(costs: SearchCosts, opponent_costs: SearchCosts) -> int:
    """Return the number of simulations that brings a player's mean time per move to that of its opponent."""
    target_s = opponent_costs.cpu_s / opponent_costs.moves
    unused_s = target_s * costs.moves - costs.cpu_s
    move_s = target_s + unused_s / CATCH_UP_MOVES
    simulation_s = costs.cpu_s / costs.simulations
    return max(MIN_SIMULATIONS, round(move_s / simulation_s))


class TimedPlayer:
    """The built-in search, with a record of its CPU time."""

    def __init__(self, game: OpenSpielGame, model: Path) -> None:
        self.costs = SearchCosts()
        self._engine = searching_player(game, model)
        self._engine.decide(game.start(1))  # The rival also searches once before its first timed move.

    def decide(self, state: OpenSpielState) -> Decision:
        start_s = time.process_time()
        decision = self._engine.decide(state)
        self.costs.add_move(SIMULATIONS, time.process_time() - start_s)
        return decision


class RivalPlayer:
    """A checkpoint of OpenSpiel's AlphaZero. With `opponent_costs`, `simulations` is only the initial number."""

    def __init__(
        self, client: GtpClient, step: int, simulations: int, opponent_costs: SearchCosts | None = None
    ) -> None:
        self.costs = SearchCosts()
        self._client = client
        self._step = step
        self._simulations = simulations
        self._opponent_costs = opponent_costs

    def decide(self, state: OpenSpielState) -> Decision:
        if self._opponent_costs and self._opponent_costs.moves and self.costs.moves:
            self._simulations = choose_simulations(self.costs, self._opponent_costs)
        (position,) = state.states
        request = " ".join(map(str, [self._step, self._simulations, *position.history()]))
        action, simulations, cpu_s = self._client.send(request).split()
        self.costs.add_move(int(simulations), float(cpu_s))
        return Decision(np.array([int(action)]), np.zeros(0))


def play_match(game: OpenSpielGame, player: Engine, opponent: Engine, game_count: int) -> MatchResult:
    """Play each random opening with both colors. Games run one at a time, because the rival cannot batch them."""
    openings = deal_openings(game, game_count // 2, OPENING_PLIES, 0)
    points = []
    for number in range(game_count):
        opening = openings.take(np.array([number // 2]))
        seats = evaluation.seatings(2)[[number % 2]]
        (winner,) = evaluation.play_out(game, opening, seats, player, opponent, StopSignal())
        points.append(0.5 if winner == evaluation.DRAW else float(seats[0, winner]))
    return MatchResult("AlphaZero", tuple(zip(points[::2], points[1::2], strict=True)), Counter())


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("python", metavar="PYTHON")
    parser.add_argument("directory", type=Path, metavar="DIR")
    parser.add_argument("--model", type=Path, metavar="FILE", help="default: train a model in a real cluster")
    parser.add_argument("--config", default="othello", help="the config that trained the model (default: othello)")
    parser.add_argument("--minutes", type=float, default=15, help="CPU minutes of training for each side")
    parser.add_argument("--games", type=int, default=100)
    parser.add_argument("--control-games", type=int, default=100, help="AlphaZero against its untrained checkpoint")
    parser.add_argument("--unmodified", action="store_true", help="keep the package's inference and observations")
    args = parser.parse_args()
    for count in (args.games, args.control_games):
        if count < 0 or count % 2:
            parser.error(f"cannot play {count} games in pairs; pass 0 or a positive even number")
    if args.model and not args.model.is_file():
        parser.error(f"the model {args.model} is not a file; pass a file from `models get`")
    return args


def main() -> None:
    args = parse_arguments()
    directory = args.directory.resolve()
    variant = "unmodified" if args.unmodified else "adapted"
    rival_directory = directory / f"{variant}-{args.minutes:g}"
    # Without -I, the modules in tests/bench would hide packages of the same name.
    rival_command = [args.python, "-I", RIVAL_PROGRAM, variant]
    summary_file = rival_directory / "training.json"
    if not summary_file.exists():
        subprocess.run([*rival_command, "train", rival_directory, str(60 * args.minutes)], check=True)
    summary = json.loads(summary_file.read_text())
    training = f"{summary['cpu_s']:.0f} CPU seconds, {summary['games']} games, {summary['steps']} learning steps"
    print(f"RESULT training of AlphaZero ({variant}): {training}", flush=True)

    model = args.model or directory / f"{args.config}-{args.minutes:g}.pt"
    if args.games and not model.exists():
        train_champions(args.config, "othello", ROOT, {args.minutes: model})

    game = games.load(args.config, "othello")
    play_command = [*rival_command, "play", rival_directory]
    simulations = CONTROL_SIMULATIONS[variant]
    if args.control_games:
        with GtpClient(play_command) as client:
            trained = RivalPlayer(client, summary["steps"], simulations)
            untrained = RivalPlayer(client, 0, simulations)
            result = play_match(game, trained, untrained, args.control_games)
        print(f"RESULT AlphaZero against its untrained checkpoint, {simulations} simulations: {result}", flush=True)
    if args.games:
        player = TimedPlayer(game, model)
        with GtpClient(play_command) as client:
            rival = RivalPlayer(client, summary["steps"], simulations, player.costs)
            result = play_match(game, player, rival, args.games)
        print(f"RESULT {model.stem} against AlphaZero: {result}")
        print(f"RESULT per move: {model.stem} {player.costs}; AlphaZero {rival.costs}")


if __name__ == "__main__":
    main()
