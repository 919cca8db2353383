"""Measures a model of a game with dice against an opponent.

    python -m tests.bench.dice_strength MODEL --opponent optimal|gnubg|mcts|random [--games N] [--simulations 64]
    python -m tests.bench.dice_strength MODEL --opponent ... --train GAME --minutes N

With --train, a real cluster of a voter and a follower with one CPU slot first trains with the defaults, and its
champion is written to MODEL. Minutes are the CPU time of both nodes and all their jobs.

The model takes each seat in turn, and searches all games as one batch. A draw between two players counts half.
Intervals have a confidence of 95 %. A move is one OpenSpiel action, so a double in backgammon is two moves.

optimal  The optimal policy of Pig. The model searches every position that it can reach from each seat, and these two
         policy tables are scored exactly. The model also sees the move number, so each position gets a typical one.
         With --games, the model plays whole games instead, and each decision costs the win probability that it gives
         away. That estimate includes the effect of the move number.
gnubg    GNU Backgammon without lookahead or noise, cubeless, playing for the win alone.
         It sleeps for 10 ms in each turn, so 1,000 games take 5 minutes more than their CPU time.
mcts     OpenSpiel's C++ MCTS with one random rollout per leaf, c = 2 and the solver. It gets at least the CPU time that
         the model needs for one position at a time, which is measured in trial games against random play.
random   Uniformly random moves.
"""

from __future__ import annotations

import argparse
import math
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pyspiel

from executors.workloads.contract import WorkloadError, whole
from executors.workloads.games.base import Array
from executors.workloads.games.chance import resolve_chance
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.trained_model import DEFAULT_SIMULATIONS, MAX_SIMULATIONS, TrainedModel
from tests.bench.gnubg_player import GnubgPlayer
from tests.bench.gtp_opponents import Z_95, MatchError
from tests.bench.openspiel import Result
from tests.bench.openspiel_strength import ROOT, train_champions
from tests.bench.pig import PigSolution, Player

DEFAULT_GAMES = 1000
TRIAL_GAMES = 4
#: MCTS gets this multiple of the model's time, because it leaves time unspent in the solved positions of an endgame.
TIME_MARGIN = 1.25
#: The weight of the latest search in the estimated cost of a simulation, which falls as the rollouts get shorter.
COST_WEIGHT = 0.02


@dataclass
class TimedPlayer:
    choose_actions: Player
    measure_cpu_s: Callable[[], float] = time.process_time
    cpu_s: float = 0
    moves: int = 0

    def __call__(self, positions: Sequence[Any]) -> Sequence[int]:
        start_s = self.measure_cpu_s()
        actions = self.choose_actions(positions)
        self.cpu_s += self.measure_cpu_s() - start_s
        self.moves += len(positions)
        return actions

    @property
    def move_ms(self) -> float:
        return 1000 * self.cpu_s / self.moves


def build_model_player(model: TrainedModel, game: OpenSpielGame, simulations: int) -> Player:
    def choose_actions(positions: Sequence[Any]) -> list[int]:
        batch = OpenSpielState.join([game.wrap_position(position) for position in positions])
        return list(model.search(batch, simulations).action.tolist())

    return choose_actions


def build_random_player(generator: np.random.Generator) -> Player:
    return lambda positions: [int(generator.choice(position.legal_actions())) for position in positions]


class EqualTimeMcts:
    """OpenSpiel's MCTS with a budget of CPU time per move. A wall-clock limit would weaken it on a busy machine."""

    def __init__(self, move_s: float, seed: int) -> None:
        #: The number of simulations of each move.
        self.simulations: list[int] = []
        self._move_s, self._unspent_s = move_s, 0.0
        self._recent_s, self._recent_simulations = COST_WEIGHT * move_s, COST_WEIGHT
        self._rollouts = pyspiel.RandomRolloutEvaluator(1, seed)

    def choose_actions(self, positions: Sequence[Any]) -> list[int]:
        return [self._choose_action(position) for position in positions]

    def _choose_action(self, position: Any) -> int:
        # A search ends early if the move is forced or the position is solved. Later moves get the unspent time.
        budget_s = self._move_s + min(max(self._unspent_s, 0), self._move_s)
        # The first simulation only evaluates the root.
        limit = max(math.ceil(budget_s * self._recent_simulations / self._recent_s), 2)
        bot = pyspiel.MCTSBot(position.get_game(), self._rollouts, 2.0, limit, 1000, True, len(self.simulations), False)
        start_s = time.process_time()
        root = bot.mcts_search(position)
        spent_s = time.process_time() - start_s
        self.simulations.append(root.explore_count)
        self._unspent_s += self._move_s - spent_s
        self._recent_s += COST_WEIGHT * (spent_s - self._recent_s)
        self._recent_simulations += COST_WEIGHT * (root.explore_count - self._recent_simulations)
        return int(root.best_child().action)


def play_games(
    game: OpenSpielGame, player: Player, opponent: Player, count: int, generator: np.random.Generator
) -> tuple[OpenSpielState, Array]:
    """Return the finished games and the player's seat in each. The opponent has all other seats."""
    seats = np.arange(count) % game.players
    state = resolve_chance(game, game.start(count), generator)
    while not state.done.all():
        for choose_actions, is_player in ((player, True), (opponent, False)):
            rows = np.flatnonzero(~state.done & ((state.mover == seats) == is_player))
            if len(rows):
                actions = np.array(choose_actions(state.states[rows].tolist()))
                state.put(rows, resolve_chance(game, game.step(state.take(rows), actions), generator))
    return state, seats


def play_match(
    game: OpenSpielGame, player: Player, opponent: Player, count: int, generator: np.random.Generator
) -> Result:
    state, seats = play_games(game, player, opponent, count, generator)
    scores = game.scores(state)[np.arange(count), seats]
    return Result(int((scores == 1).sum()), int((scores < 0.5).sum()), int((scores == 0.5).sum()))


def measure_single_move_ms(game: OpenSpielGame, player: Player, generator: np.random.Generator) -> float:
    """Return the player's CPU time per move when it gets one position at a time, as `ModelBot` does."""
    single_player = TimedPlayer(lambda positions: [player([position])[0] for position in positions])
    play_games(game, single_player, build_random_player(generator), TRIAL_GAMES, generator)
    return single_player.move_ms


def score_against_optimal(
    game: OpenSpielGame, player: Player, count: int | None, generator: np.random.Generator, prefix: str | None
) -> str:
    rules = pyspiel.load_game(game.openspiel)
    goal = rules.get_parameters().get("winscore")
    if not goal or rules.get_parameters() != pyspiel.load_game("pig", {"winscore": goal}).get_parameters():
        raise MatchError(f"The optimal policy of {game.openspiel} is unknown; expected a model of pig(winscore=N).")
    solution = PigSolution(goal)
    if count:
        state, seats = play_games(game, player, solution.choose_actions, count, generator)
        scores = np.array(list(map(solution.score_game, state.states, seats, strict=True)))
        # The seats differ in value by a known amount, which is not noise.
        losses = solution.seat_values[seats] - scores
        score, radius = 0.5 - losses.mean(), Z_95 * losses.std(ddof=1) / math.sqrt(count)
        return f"{100 * score:.2f} % ({100 * (score - radius):.2f} to {100 * (score + radius):.2f}; {count} games)"
    policies = [solution.tabulate_policy(rules, player, seat) for seat in range(2)]
    for seat, policy in enumerate(policies if prefix else ()):
        np.save(f"{prefix}-seat{seat}.npy", policy)
    first, second = (100 * solution.score_policy(policy, seat) for seat, policy in enumerate(policies))
    return f"{(first + second) / 2:.3f} % (exact; {first:.3f} as the first player, {second:.3f} as the second)"


def measure_model(args: argparse.Namespace) -> None:
    model, generator = TrainedModel(args.model, None), np.random.default_rng(args.seed)
    game, count = model.game, args.games or DEFAULT_GAMES
    if not isinstance(game, OpenSpielGame):
        raise MatchError(f"{args.model} plays the built-in game {game.key}; expected a model of an OpenSpiel game.")
    search = build_model_player(model, game, args.simulations)
    search(resolve_chance(game, game.start(1), generator).states.tolist())  # The first search loads compiled code.
    player = TimedPlayer(search)
    result: Result | str
    match args.opponent:
        case "optimal":
            result = score_against_optimal(game, player, args.games, generator, args.save_policy)
            opponent_time = "a table look-up"
        case "gnubg":
            if pyspiel.load_game(game.openspiel).get_parameters() != pyspiel.load_game("backgammon").get_parameters():
                raise MatchError(f"GNU Backgammon does not play {game.openspiel}; expected a model of backgammon.")
            with GnubgPlayer() as gnubg:
                opponent = TimedPlayer(gnubg.choose_actions, gnubg.measure_cpu_s)
                result = play_match(game, player, opponent, count, generator)
            opponent_time = f"{opponent.move_ms:.2f} ms"
        case "mcts":
            single_ms = measure_single_move_ms(game, search, generator)
            print(f"CPU time per move: model {single_ms:.2f} ms for one position at a time", flush=True)
            mcts = EqualTimeMcts(TIME_MARGIN * single_ms / 1000, args.seed)
            opponent = TimedPlayer(mcts.choose_actions)
            result = play_match(game, player, opponent, count, generator)
            opponent_time = f"{opponent.move_ms:.2f} ms with {np.mean(mcts.simulations):.1f} simulations on average"
            if opponent.move_ms < single_ms:
                opponent_time += ", which is LESS than the model's time"
        case _:
            opponent = TimedPlayer(build_random_player(generator))
            result = play_match(game, player, opponent, count, generator)
            opponent_time = f"{opponent.move_ms:.2f} ms"
    print(f"CPU time per move: model {player.move_ms:.2f} ms in batches, {args.opponent} {opponent_time}")
    print(f"RESULT {game.openspiel} against {args.opponent}: {result}; an equal share is {100 / game.players:.3g} %")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", type=Path)
    parser.add_argument("--opponent", required=True, choices=("optimal", "gnubg", "mcts", "random"))
    parser.add_argument("--games", type=whole(2, 100_000), metavar="N", help=f"default: {DEFAULT_GAMES}")
    parser.add_argument("--simulations", type=whole(1, MAX_SIMULATIONS), default=DEFAULT_SIMULATIONS)
    parser.add_argument("--seed", type=whole(0, 1 << 16), default=0)
    parser.add_argument(
        "--save-policy",
        metavar="PREFIX",
        help="write Pig's tables to PREFIX-seat0.npy and PREFIX-seat1.npy: true at [own score, opponent's score, "
        "turn total] where the model rolls",
    )
    parser.add_argument("--train", metavar="GAME")
    parser.add_argument("--minutes", type=float, default=10)
    args = parser.parse_args()
    if args.save_policy and (args.opponent != "optimal" or args.games):
        parser.error("--save-policy needs --opponent optimal without --games")
    if args.save_policy and not Path(args.save_policy).parent.is_dir():
        parser.error(f"the directory of --save-policy {args.save_policy} does not exist; create it first")
    if args.train:
        train_champions(args.train.partition("(")[0], args.train, ROOT, {args.minutes: args.model.resolve()})
    try:
        measure_model(args)
    except (MatchError, WorkloadError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
