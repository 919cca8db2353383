"""Plays a match between two models, each run by its own code version: ``python -m executors.agent.version_match``.

The `[play]` programs of the two versions evaluate one position at a time, as they do in interactive play. A group of
games is one random opening, played once for each seat assignment.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from random import Random

import msgspec
from msgspec import Struct

from executors.agent.interactive.engine_process import EngineProcess
from executors.engines.protocol import BadMove, EngineResponseError, Turn
from executors.storage.durable_files import write_atomically
from statemachine.settings.templates import Template

#: Number of random moves in an opening, attempts to find an unused opening of each length, and move count at which a
#: game is drawn.
OPENING_MOVES, OPENING_TRIES, MAX_MOVES = 4, 10, 1_000
#: Maximum time that an engine may be idle while the other engine is thinking.
IDLE_S = 3_600.0

QueryEngine = Callable[[str, Sequence[str]], Turn]


class MatchError(Exception):
    """The match cannot continue. The message gives the reason."""


class MatchStopped(Exception):  # noqa: N818 - not an error
    """The match was asked to stop."""


class MatchSide(Struct, frozen=True):
    """One side of a match: the engine template of a built code version, with its config and parameters."""

    program: Template
    config: str
    params: dict[str, str] = {}
    #: The GPUs of the match's job, which both sides share.
    gpus: tuple[str, ...] = ()
    #: The path of the cache of the engine's project. If empty, the engine has a temporary cache.
    cache: str = ""


def list_seat_assignments(players: int) -> list[str]:
    """Return the seat assignments of a group: `ab` and `ba`, or with more players, each side in one seat against the
    rest.
    """
    single_seat = ["b" * seat + "a" + "b" * (players - 1 - seat) for seat in range(players)]
    if players == 2:
        return single_seat
    swapped = [seating.translate(str.maketrans("ab", "ba")) for seating in single_seat]
    return [*single_seat, *swapped]


def pick_random_unused_opening(
    query_engine: QueryEngine, random: Random, used_openings: set[tuple[str, ...]]
) -> tuple[str, ...]:
    """Return a random opening that this match has not used yet. Raises MatchError if none can be found."""
    for attempt in range(3 * OPENING_TRIES):
        moves: list[str] = []
        while legal_moves := sorted(query_engine("a", moves).moves):
            if len(moves) == OPENING_MOVES + attempt // OPENING_TRIES:
                if tuple(moves) in used_openings:
                    break
                used_openings.add(tuple(moves))
                return tuple(moves)
            moves.append(random.choice(legal_moves))
    raise MatchError(f"cannot find another unused opening (openings used: {len(used_openings)}); play fewer games")


def play_game_to_end(query_engine: QueryEngine, seats: str, moves: Sequence[str]) -> str:
    """Finish a game that starts with `moves`. Return the winner, `a` or `b`, or "" for a draw. Raises MatchError."""
    history, next_player = list(moves), len(moves) % len(seats)
    while len(history) < MAX_MOVES:
        turn = query_engine(seats[next_player], history)
        if turn.moves and seats[turn.player - 1] != seats[next_player]:
            turn = query_engine(seats[turn.player - 1], history)
        if not turn.moves:
            if len(turn.value) != len(seats):
                reason = f"the final position must give the result as a `value` for each of the {len(seats)} players"
                raise MatchError(f"player {seats[next_player]} cannot play: {reason}")
            winners = [seat for seat, value in zip(seats, turn.value, strict=True) if value == max(turn.value)]
            return winners[0] if len(winners) == 1 else ""
        history.append(turn.choice)
        next_player = turn.player % len(seats)
    return ""


def build_match_result(groups: Sequence[Sequence[str]], seats: Sequence[str]) -> dict[str, object]:
    """Build an evaluation result from the winners of each group, which are listed in the order of `seats`."""
    outcomes_by_seat_count: dict[int, Counter[str]] = {}
    for winners in groups:
        for winner, seating in zip(winners, seats, strict=True):
            outcomes_by_seat_count.setdefault(seating.count("a"), Counter())[winner] += 1
    points = Counter(sum({"a": 2, "": 1, "b": 0}[winner] for winner in winners) for winners in groups)
    tally = [
        {
            "seats_a": seats_a,
            "seats_b": len(seats[0]) - seats_a,
            "wins_a": outcomes["a"],
            "wins_b": outcomes["b"],
            "draws": outcomes[""],
        }
        for seats_a, outcomes in sorted(outcomes_by_seat_count.items())
    ]
    return {
        "counts": {"games": len(groups) * len(seats), "groups": len(groups)},
        "tally": tally,
        "histogram": [points[half_points] for half_points in range(2 * len(seats) + 1)],
        "outputs": [],
    }


def _query_engine(programs: Mapping[str, EngineProcess], side: str, moves: Sequence[str]) -> Turn:
    """Query one side's engine. An error names that side, so that the other side is not blamed."""
    try:
        return programs[side].evaluate_position(moves)
    except (BadMove, EngineResponseError) as error:
        raise MatchError(f"player {side} cannot play: {error}") from error


def main(arguments: Sequence[str], folder: Path) -> None:
    """Play the match and write the tally and histogram of the finished groups. Raises MatchError if none finished."""
    parser = argparse.ArgumentParser(prog="python -m executors.agent.version_match", allow_abbrev=False)
    parser.add_argument("--sides", required=True, help="the variable with the two engines as JSON")
    parser.add_argument("--a", type=Path, required=True, help="model file of the first player")
    parser.add_argument("--b", type=Path, required=True)
    parser.add_argument("--players", type=int, default=2)
    parser.add_argument("--groups", type=int, default=1)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args(arguments)
    sides = msgspec.json.decode(os.environ.pop(options.sides), type=tuple[MatchSide, MatchSide])
    random, seats = Random(options.seed), list_seat_assignments(options.players)
    programs: dict[str, EngineProcess] = {}
    groups: list[list[str]] = []
    used_openings: set[tuple[str, ...]] = set()
    try:
        for name, side, model in zip("ab", sides, (options.a, options.b), strict=True):
            work_dir = folder / "players" / name
            cache = Path(side.cache) if side.cache else None
            try:
                programs[name] = EngineProcess(
                    work_dir, side.program, model, side.config, side.params, idle_s=IDLE_S, gpus=side.gpus, cache=cache
                )
            except EngineResponseError as error:
                raise MatchError(f"player {name} cannot play: {error}") from error
        query_engine = partial(_query_engine, programs)
        while len(groups) < options.groups:
            opening_moves = pick_random_unused_opening(query_engine, random, used_openings)
            groups.append([play_game_to_end(query_engine, seating, opening_moves) for seating in seats])
            # Write after every group, because the job may be killed while it waits for its engines to exit.
            stopped = {"stopped": True} if len(groups) < options.groups else {}
            result = {**build_match_result(groups, seats), **stopped}
            write_atomically(folder / "result.json", msgspec.json.encode(result))
            print(f"{len(groups) * len(seats)} of {options.groups * len(seats)} games", flush=True)  # noqa: T201
    except MatchStopped:
        if not groups:
            raise MatchError(
                "the match was stopped before its first group of games finished, so it has no result"
            ) from None
    finally:
        for program in programs.values():
            program.close()
        for program in programs.values():
            program.wait_for_exit()


def _on_stop_signal(number: int, frame: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    raise MatchStopped


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, _on_stop_signal)
    try:
        main(sys.argv[1:], Path(os.environ["RINGRIFT_JOB_DIR"]))
    except MatchError as error:
        sys.exit(str(error))
