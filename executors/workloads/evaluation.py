"""Compare two players over groups of games: ``python -m executors.workloads.evaluation --config KEY --a .. --b ..``.

A group is one random opening played from every distribution of the seats: with two players two games, with n
players n games of one A against n - 1 B and n games of one B against n - 1 A, so that equal players
expect half of the points.

Games from one opening tell nearly the same story, so all openings of a job are different.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from executors.engines.names import BASELINES
from executors.workloads import devices, games, players
from executors.workloads.contract import EXIT_OK, Arguments, Job, StopSignal, WorkloadError, run, whole
from executors.workloads.engines import Engine, Heuristic, sample
from executors.workloads.games.base import AnyGame, Array, State

OPENINGS, PLAYER_A, PLAYER_B = 0, 1, 2
OPENING_TRIES = 100
#: A match is played by many jobs that do not know of each other. Engines repeat most of a game from an opening, so
#: openings are drawn from at least so many sequences of plies.
SEQUENCES = 1 << 20
DRAW = -1


def seatings(seats: int) -> Array:
    """Bool [games of a group, seats]: true where A sits."""
    alone = np.eye(seats, dtype=np.bool_)
    return alone if seats == 2 else np.concatenate([alone, ~alone])


def opening_plies(game: AnyGame, fewest: int) -> int:
    """How many random plies an opening has, so that the jobs of a match hardly ever play the same one."""
    plies = fewest
    while game.actions**plies < SEQUENCES:
        plies += 1
    return plies


class Openings:
    """Deals positions after random plies, each one once, in none of which the mover wins at once.

    There are ``plies`` random plies, and more as soon as most of what they lead to has been dealt.
    """

    def __init__(self, game: AnyGame, plies: int, generator: np.random.Generator) -> None:
        self.game = game
        self.plies = plies
        self.generator = generator
        self.dealt = np.zeros(0, np.uint64)

    def deal(self, count: int) -> State:
        """Return ``count`` new positions; raises WorkloadError when nearly every game is over by then."""
        found: list[State] = []
        for _ in range(OPENING_TRIES):
            state = self._drawn(count)
            identity = self.game.identity(state)
            first = np.sort(np.unique(identity, return_index=True)[1])
            new = first[~np.isin(identity[first], self.dealt)]
            found.append(state.take(new))
            self.dealt = np.concatenate([self.dealt, identity[new]])
            count -= len(new)
            if count == 0:
                return type(state).join(found)
            self.plies += 2 * len(new) < len(identity)
        raise WorkloadError(f"Too few games of {self.game.key} last {self.plies} random plies; lower --opening-plies.")

    def _drawn(self, count: int) -> State:
        game = self.game
        state: State = game.start(count)
        for _ in range(self.plies):
            # A finished game has no legal action and ignores the one it is given.
            state = game.step(state, sample(game.legal(state) | game.done(state)[:, None], self.generator))
        return state.take(~game.done(state) & ~game.winning(state).any(1))


def play_out(
    game: AnyGame, state: State, a_sits: Array, a: Engine[State], b: Engine[State], stop: StopSignal
) -> Array | None:
    """Play all games to their end; int64 [games] of winning seats, DRAW for none; None when stopped.

    ``a_sits`` is bool [games, seats].
    """
    winner = np.full(len(a_sits), DRAW)
    number = np.arange(len(a_sits))
    while len(number):
        if stop.requested:
            return None
        a_moves = a_sits[number, game.mover(state)]
        action = np.zeros(len(number), np.int64)
        for engine, moves in ((a, a_moves), (b, ~a_moves)):
            if moves.any():
                action[moves] = engine.decide(state.take(moves)).action
        state = game.step(state, action)
        over = game.done(state)
        if over.any():
            scores = game.scores(state.take(over))
            winner[number[over]] = np.where(scores.max(1) == 1, scores.argmax(1), DRAW)
            number, state = number[~over], state.take(~over)
    return winner


@dataclass(frozen=True, slots=True)
class Outcome:
    """What finished groups came to; all fields are ready for ``result.json``."""

    groups: int
    tally: list[dict[str, int]]
    histogram: list[int]
    half_points: int

    @property
    def games(self) -> int:
        return sum(row["wins_a"] + row["wins_b"] + row["draws"] for row in self.tally)


def score(winner: Array, pattern: Array) -> Outcome:
    """Count games [groups, games of a group] of winning seats against the seatings they were played in."""
    groups, size = winner.shape
    drawn = winner == DRAW
    a_won = pattern[np.arange(size), winner] & ~drawn
    half_points = (2 * a_won + drawn).sum(1)
    tally = []
    for seats_a in sorted(set(pattern.sum(1).tolist())):
        rows = pattern.sum(1) == seats_a
        wins_a, draws = int(a_won[:, rows].sum()), int(drawn[:, rows].sum())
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
    histogram = np.bincount(half_points, minlength=2 * size + 1).tolist()
    return Outcome(groups, tally, histogram, int(half_points.sum()))


def parser() -> Arguments:
    """The arguments of this program."""
    found = Arguments("evaluation", "Compare two players over groups of seat-rotated games.")
    found.add_argument("--config", required=True, help="such as connect4_2p")
    found.add_argument("--a", required=True, help="a model file, random, heuristic, or weights of it")
    found.add_argument("--b", required=True, help="a model file, random, heuristic, or weights of it")
    found.add_argument("--groups", type=whole(1, 100_000), default=50)
    found.add_argument(
        "--engine",
        type=players.played,
        default="gumbel-mcts",
        help="how models are played: gumbel-mcts or policy-only, with :N for its simulations or temperature; "
        "A,B for one each",
    )
    found.add_argument("--opening-plies", type=whole(0, 64), default=4, help="fewest random plies")
    found.add_argument("--batch", type=whole(1, 65536), default=256, help="games in play at a time")
    players.add_engine_arguments(found, simulations=16, temperature=0.25)
    return found


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Write tally and histogram of the finished groups; zero of them is an error."""
    chosen = parser().parse_args(arguments)
    game = games.load(chosen.config)
    a = _player("a", chosen.a, PLAYER_A, game, chosen)
    b = _player("b", chosen.b, PLAYER_B, game, chosen)
    job = Job.open(chosen.job_dir)
    pattern = seatings(game.players)
    size = len(pattern)
    job.total = {"games": chosen.groups * size, "groups": chosen.groups}
    job.progress({"games": 0, "groups": 0}, force=True)
    plies = opening_plies(game, chosen.opening_plies)
    openings = Openings(game, plies, players.generator(chosen.seed, OPENINGS))
    winners: list[Array] = []
    done = 0
    while done < chosen.groups:
        count = min(max(1, chosen.batch // size), chosen.groups - done)
        state = openings.deal(count)
        winner = play_out(game, state.take(np.arange(count).repeat(size)), np.tile(pattern, (count, 1)), a, b, stop)
        if winner is None:
            break
        winners.append(winner.reshape(count, size))
        done += count
        job.progress({"games": done * size, "groups": done})
    if not winners:
        raise WorkloadError("The evaluation was stopped before its first group ended; it says nothing.")
    outcome = score(np.concatenate(winners), pattern)
    counts = {"games": outcome.games, "groups": outcome.groups}
    metrics = {
        "score": f"{outcome.half_points / (2 * outcome.games):.4f}",
        "distinct_openings": str(done),
        "device": players.device_name((a, b), chosen.device),
    }
    job.progress(counts, metrics, force=True)
    stopped = {"stopped": True} if done < chosen.groups else {}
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


def _player(side: str, word: str, stream: int, game: AnyGame, chosen: argparse.Namespace) -> Engine[State]:
    """The player of a side. An error says which one it is, so that the other is not blamed for it."""
    how, arguments = chosen.engine[0 if side == "a" else -1]
    name = word if word in BASELINES else how
    settings = argparse.Namespace(**(vars(chosen) | arguments))
    try:
        if weights := players.read_weights(word):
            return Heuristic(game, players.generator(chosen.seed, stream), weights)
        return players.engine(name, game, Path(word), players.generator(chosen.seed, stream), settings, explore=False)
    except devices.UnusableGpuError:
        raise  # the node is at fault, and the player must not forfeit for it
    except WorkloadError as error:
        raise WorkloadError(f"player {side} cannot play: {error}") from error


if __name__ == "__main__":
    run(main)
