"""Compare two players over groups of games: ``python -m executors.workloads.evaluation --config KEY --a .. --b ..``.

A group is one random opening played once with each seat assignment. A two-player group has two games. An n-player group
has n games of one A against n - 1 copies of B, and n games of one B against n - 1 copies of A. Equally strong players
therefore expect half of the points each.

Games from the same opening are strongly correlated, so a job reuses an opening only in a game as small as
tic-tac-toe, which has too few. In a game with chance, the games of a group also share their dice. If the dice alone
vary the games enough, an opening has only the moves that ``--opening-plies`` demands, and may repeat.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from executors.engines.learner_parameters import MATCH_OPENING_PLIES
from executors.engines.names import BASELINES
from executors.workloads import devices, games, players
from executors.workloads._options import add_program_options
from executors.workloads.contract import EXIT_OK, Arguments, Job, StopSignal, WorkloadError, run
from executors.workloads.engines import Engine, Heuristic, sample
from executors.workloads.equal_time import EQUAL_TIME, EqualTimeEngine, TimedEngine
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.games.chance import pick_outcomes, resolve_chance
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.match_dice import MatchDice

OPENINGS, PLAYER_A, PLAYER_B = 0, 1, 2
OPENING_TRIES = 100
#: Minimum number of move sequences from which openings are sampled. The jobs of a match run independently, and two jobs
#: that pick the same opening would play nearly identical games.
SEQUENCES = 1 << 20
SAMPLE_GAMES = 32
CHANCE_SAMPLE_GAMES = 7
MAX_OPENING_PLIES = int(MATCH_OPENING_PLIES.maximum)
DRAW = -1


def seatings(seats: int) -> Array:
    """Return the seat assignments of a group, bool [games, seats], which are true where player A is seated."""
    single_seat = np.eye(seats, dtype=np.bool_)
    return single_seat if seats == 2 else np.concatenate([single_seat, ~single_seat])


def is_varied_by_chance(game: AnyGame) -> bool:
    """Return whether the chance events of most random games are as unlikely to repeat as an opening must be."""
    if not (isinstance(game, OpenSpielGame) and game.has_chance):
        return False
    generator, varied_games = np.random.default_rng(0), 0
    for _ in range(CHANCE_SAMPLE_GAMES):
        state, probability = game.start(1), 1.0
        while not state.done[0] and probability * SEQUENCES > 1:
            if state.chance[0]:
                action = pick_outcomes(state, generator.random(1))
                probability *= dict(state.states[0].chance_outcomes())[action[0]]
            else:
                action = sample(game.legal(state), generator)
            state = game.step(state, action)
        varied_games += not state.done[0]
    return 2 * varied_games > CHANCE_SAMPLE_GAMES


def opening_plies(game: AnyGame, fewest: int) -> int:
    """Return the number of random opening plies needed to make duplicate openings within a match unlikely."""
    if is_varied_by_chance(game):
        return fewest
    if game.openspiel:
        sequences = np.cumprod(_measure_opening_branching_factors(game))
        return min(max(fewest, int((sequences < SEQUENCES).sum()) + 1), len(sequences))
    plies = fewest
    while game.actions**plies < SEQUENCES:
        plies += 1
    return plies


def _measure_opening_branching_factors(game: AnyGame) -> list[float]:
    """Return the mean number of legal actions at each ply of random games, for as long as an opening may be.

    An opening may take up to a third of a typical random game, so that the players decide the result.
    """
    generator, branching = np.random.default_rng(0), list[float]()
    state = resolve_chance(game, game.start(SAMPLE_GAMES), generator)
    state = state.take(~game.done(state))
    while len(branching) < 3 * MAX_OPENING_PLIES and 2 * len(game.done(state)) > SAMPLE_GAMES:
        legal = game.legal(state)
        branching.append(float(legal.sum(1).mean()))
        state = resolve_chance(game, game.step(state, sample(legal, generator)), generator)
        state = state.take(~game.done(state))
    return branching[: len(branching) // 3]


class Openings:
    """Generates distinct random opening positions in which the player to move has no immediate win.

    Openings start with ``plies`` random plies. The length increases when most sampled positions are duplicates. An
    OpenSpiel game repeats openings instead once they have reached their maximum length, or from the start if chance
    varies its games.
    """

    def __init__(self, game: AnyGame, plies: int, generator: np.random.Generator) -> None:
        self.game = game
        self.plies = plies
        self.generator = generator
        self.dealt = np.zeros(0, np.uint64)
        self.may_repeat = is_varied_by_chance(game)
        has_length_limit = game.openspiel and not self.may_repeat
        self._most_plies = len(_measure_opening_branching_factors(game)) if has_length_limit else None

    def deal(self, count: int) -> State:
        """Return ``count`` unused openings. Raises WorkloadError if nearly all games end during the opening."""
        batches: list[State] = []
        for _ in range(OPENING_TRIES):
            state = self._sample_random_openings(count)
            identity = self.game.identity(state)
            unique_rows = np.sort(np.unique(identity, return_index=True)[1])
            new_rows = unique_rows[~np.isin(identity[unique_rows], self.dealt)]
            has_few_new = 2 * len(new_rows) < len(identity)
            if self.may_repeat or (has_few_new and self.plies == self._most_plies):
                new_rows, has_few_new = np.arange(len(identity)), False
            batches.append(state.take(new_rows))
            self.dealt = np.concatenate([self.dealt, identity[new_rows]])
            count -= len(new_rows)
            if count == 0:
                return type(state).join(batches)
            self.plies += has_few_new
        raise WorkloadError(
            f"Too few games of {self.game.key} are still undecided after {self.plies} random plies; "
            "lower --opening-plies."
        )

    def _sample_random_openings(self, count: int) -> State:
        game = self.game
        state: State = game.start(count)
        for _ in range(self.plies):
            state = resolve_chance(game, state, self.generator)
            # A finished game has no legal actions, so pass it an arbitrary action, which `step` ignores.
            state = game.step(state, sample(game.legal(state) | game.done(state)[:, None], self.generator))
        return state.take(~game.done(state) & ~game.winning(state).any(1))


def play_out(
    game: AnyGame,
    state: State,
    a_sits: Array,
    a: Engine[State],
    b: Engine[State],
    stop: StopSignal,
    dice: MatchDice | None = None,
) -> Array | None:
    """Play all games to the end and return the winning seats, int64 [games], or None if a stop was requested.

    A drawn game has the value DRAW. ``a_sits``, bool [games, seats], is true where player A is seated. Without
    ``dice``, each game has its own dice, from a fixed seed.
    """
    winner = np.full(len(a_sits), DRAW)
    game_ids = np.arange(len(a_sits))
    dice = dice or MatchDice(0, game_ids)
    while True:
        state = dice.roll(game, state, game_ids)
        finished = game.done(state)
        if finished.any():
            scores = game.scores(state.take(finished))
            winner[game_ids[finished]] = np.where(scores.max(1) == 1, scores.argmax(1), DRAW)
            game_ids, state = game_ids[~finished], state.take(~finished)
        if not len(game_ids):
            return winner
        if stop.requested:
            return None
        a_moves = a_sits[game_ids, game.mover(state)]
        action = np.zeros(len(game_ids), np.int64)
        for engine, moves in ((a, a_moves), (b, ~a_moves)):
            if moves.any():
                action[moves] = engine.decide(state.take(moves)).action
        state = game.step(state, action)


@dataclass(frozen=True, slots=True)
class Outcome:
    """Aggregated results of the finished groups. All fields can be written directly to ``result.json``."""

    groups: int
    tally: list[dict[str, int]]
    histogram: list[int]
    half_points: int

    @property
    def games(self) -> int:
        return sum(row["wins_a"] + row["wins_b"] + row["draws"] for row in self.tally)


def score(winner: Array, pattern: Array) -> Outcome:
    """Tally the winning seats [groups, games per group], given the seat assignments in ``pattern``."""
    groups, group_size = winner.shape
    is_draw = winner == DRAW
    a_won = pattern[np.arange(group_size), winner] & ~is_draw
    half_points = (2 * a_won + is_draw).sum(1)
    tally = []
    for seats_a in sorted(set(pattern.sum(1).tolist())):
        rows = pattern.sum(1) == seats_a
        wins_a, draws = int(a_won[:, rows].sum()), int(is_draw[:, rows].sum())
        total = groups * int(rows.sum())
        tally.append(
            {
                "seats_a": seats_a,
                "seats_b": pattern.shape[1] - seats_a,
                "wins_a": wins_a,
                "wins_b": total - wins_a - draws,
                "draws": draws,
            }
        )
    histogram = np.bincount(half_points, minlength=2 * group_size + 1).tolist()
    return Outcome(groups, tally, histogram, int(half_points.sum()))


def _parse_engines(text: str) -> tuple[tuple[str, dict[str, float]], ...]:
    first_engine, _, second_engine = text.partition(",")
    if first_engine.strip() != EQUAL_TIME:
        return players.played(text)
    if not second_engine or "," in second_engine:
        raise argparse.ArgumentTypeError(
            f"{EQUAL_TIME} needs one engine for player B, as in {EQUAL_TIME},gumbel-mcts:32"
        )
    return (EQUAL_TIME, {}), *players.played(second_engine)


def parser() -> Arguments:
    """Build the command-line parser for the evaluation workload."""
    arg_parser = Arguments("evaluation", "Compare two players over groups of seat-rotated games.")
    arg_parser.add_game()
    arg_parser.add_argument(
        "--a", required=True, help="player A: a model file, random, heuristic, or heuristic weights"
    )
    arg_parser.add_argument(
        "--b", required=True, help="player B: a model file, random, heuristic, or heuristic weights"
    )
    arg_parser.add_argument(
        "--engine",
        type=_parse_engines,
        default="gumbel-mcts",
        help="engine for model players: gumbel-mcts[:SIMULATIONS] or policy-only[:TEMPERATURE]; "
        "give two comma-separated engines to set one for each player; "
        f"with {EQUAL_TIME},ENGINE, player A searches for as long per move as player B",
    )
    add_program_options(arg_parser, "evaluation")
    return arg_parser


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Play the games and write the tally and histogram of the finished groups. Fail if no group finished."""
    args = parser().parse_args(arguments)
    game = games.load(args.config, args.openspiel)
    a, b = _create_players(game, args)
    job = Job.open(args.job_dir)
    pattern = seatings(game.players)
    group_size = len(pattern)
    job.total = {"games": args.groups * group_size, "groups": args.groups}
    job.progress({"games": 0, "groups": 0}, force=True)
    plies = opening_plies(game, args.opening_plies)
    openings = Openings(game, plies, players.generator(args.seed, OPENINGS))
    winners: list[Array] = []
    finished_groups = 0
    while finished_groups < args.groups:
        count = min(max(1, args.batch // group_size), args.groups - finished_groups)
        groups = np.arange(count).repeat(group_size)
        state = openings.deal(count).take(groups)
        dice = MatchDice(args.seed, finished_groups + groups)
        winner = play_out(game, state, np.tile(pattern, (count, 1)), a, b, stop, dice)
        if winner is None:
            break
        winners.append(winner.reshape(count, group_size))
        finished_groups += count
        job.progress({"games": finished_groups * group_size, "groups": finished_groups})
    if not winners:
        raise WorkloadError("The evaluation was stopped before any group of games finished, so it has no result.")
    outcome = score(np.concatenate(winners), pattern)
    counts = {"games": outcome.games, "groups": outcome.groups}
    device = players.find_device((a.timed.engine if isinstance(a, EqualTimeEngine) else a, b), args.device)
    metrics = {"score": f"{outcome.half_points / (2 * outcome.games):.4f}", **device.build_metrics()}
    if not openings.may_repeat:
        metrics["distinct_openings"] = str(len(np.unique(openings.dealt[:finished_groups])))
    if isinstance(a, EqualTimeEngine):
        metrics |= a.metrics
    job.progress(counts, metrics, force=True)
    stopped = {"stopped": True} if finished_groups < args.groups else {}
    job.finish(
        {
            "counts": counts,
            "metrics": metrics,
            "tally": outcome.tally,
            "histogram": outcome.histogram,
            "outputs": [],
            **stopped,
        }
    )
    return EXIT_OK


def _create_players(game: AnyGame, args: argparse.Namespace) -> tuple[Engine[State], Engine[State]]:
    if args.engine[0][0] != EQUAL_TIME:
        return _create_player("a", args.a, PLAYER_A, game, args), _create_player("b", args.b, PLAYER_B, game, args)
    with _blame_player("a"):
        network = players.network(Path(args.a), game, args)

    def build_search(simulations: int) -> Engine[State]:
        settings = argparse.Namespace(**(vars(args) | {"simulations": simulations}))
        return players.search_engine(game, network, None, settings)

    # CPU time is not affected by the other jobs of a node, but it omits the time that a GPU computes.
    clock = time.perf_counter if players.on_gpu(args.device) else time.process_time
    opponent = TimedEngine(_create_player("b", args.b, PLAYER_B, game, args), clock)
    return EqualTimeEngine(build_search, opponent, clock), opponent


def _create_player(side: str, player_spec: str, stream: int, game: AnyGame, args: argparse.Namespace) -> Engine[State]:
    engine_name, overrides = args.engine[0 if side == "a" else -1]
    name = player_spec if player_spec in BASELINES else engine_name
    settings = argparse.Namespace(**(vars(args) | overrides))
    with _blame_player(side):
        if weights := players.read_weights(player_spec):
            return Heuristic(game, players.generator(args.seed, stream), weights)
        return players.engine(
            name, game, Path(player_spec), players.generator(args.seed, stream), settings, explore=False
        )


@contextmanager
def _blame_player(side: str) -> Iterator[None]:
    """Make errors identify the side, so that its opponent is not blamed for the failure."""
    try:
        yield
    except devices.UnusableGpuError:
        raise  # The node is at fault, so the player must not forfeit.
    except WorkloadError as error:
        raise WorkloadError(f"player {side} cannot play: {error}") from error


if __name__ == "__main__":
    run(main)
