"""Let two models meet, each played by a version of its project's code: ``python -m executors.agent.version_match``.

The `[play]` programs of the versions answer one position after the other, as they do for people. A group is one random
opening, played from every distribution of the seats.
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

from executors.agent.interactive.engine_process import GameProgram
from executors.engines.protocol import BadMove, NoTurn, Turn
from executors.storage.durable_files import write_atomically
from statemachine.settings.templates import Template

#: random moves of an opening, tries to find a new one of this length, and moves after which a game is a draw
OPENING_MOVES, OPENING_TRIES, MAX_MOVES = 4, 10, 1_000
#: how long a program may wait while the other one thinks
IDLE_S = 3_600.0

Ask = Callable[[str, Sequence[str]], Turn]


class NotPlayed(Exception):  # noqa: N818 - an answer
    """Why a match cannot go on, in a sentence."""


class Stopped(Exception):  # noqa: N818 - an answer
    """Somebody has asked the match to end."""


class Side(Struct, frozen=True):
    """A version's program in its built files, and what it is told."""

    program: Template
    config: str
    params: dict[str, str] = {}


def seatings(players: int) -> list[str]:
    """Who sits where in the games of a group: `ab` and `ba`, or with more players each alone against the other."""
    alone = ["b" * seat + "a" + "b" * (players - 1 - seat) for seat in range(players)]
    return alone if players == 2 else [*alone, *(one.translate(str.maketrans("ab", "ba")) for one in alone)]


def opening(ask: Ask, random: Random, dealt: set[tuple[str, ...]]) -> tuple[str, ...]:
    """Random moves that no game of this match began with. Raises NotPlayed where there are no more."""
    for attempt in range(3 * OPENING_TRIES):
        moves: list[str] = []
        while possible := sorted(ask("a", moves).moves):
            if len(moves) == OPENING_MOVES + attempt // OPENING_TRIES:
                if tuple(moves) in dealt:
                    break
                dealt.add(tuple(moves))
                return tuple(moves)
            moves.append(random.choice(possible))
    raise NotPlayed(f"after {len(dealt)} openings nearly no other one was found; play fewer games")


def play_out(ask: Ask, seats: str, moves: Sequence[str]) -> str:
    """Who wins a game that began with these moves: `a`, `b`, or nobody. Raises NotPlayed."""
    played, next_player = list(moves), len(moves) % len(seats)
    while len(played) < MAX_MOVES:
        turn = ask(seats[next_player], played)
        if turn.moves and seats[turn.player - 1] != seats[next_player]:
            turn = ask(seats[turn.player - 1], played)
        if not turn.moves:
            if len(turn.value) != len(seats):
                why = f"its last position of a game needs a `value` for each of the {len(seats)} players, as the result"
                raise NotPlayed(f"player {seats[next_player]} cannot play: {why}")
            best = [seat for seat, value in zip(seats, turn.value, strict=True) if value == max(turn.value)]
            return best[0] if len(best) == 1 else ""
        played.append(turn.choice)
        next_player = turn.player % len(seats)
    return ""


def result_of(groups: Sequence[Sequence[str]], seats: Sequence[str]) -> dict[str, object]:
    """The counts of groups of winners, each in the order of `seats`, as an evaluation reports them."""
    won: dict[int, Counter[str]] = {}
    for winners in groups:
        for winner, sat in zip(winners, seats, strict=True):
            won.setdefault(sat.count("a"), Counter())[winner] += 1
    points = Counter(sum({"a": 2, "": 1, "b": 0}[winner] for winner in winners) for winners in groups)
    tally = [
        {"seats_a": ours, "seats_b": len(seats[0]) - ours, "wins_a": of["a"], "wins_b": of["b"], "draws": of[""]}
        for ours, of in sorted(won.items())
    ]
    return {
        "counts": {"games": len(groups) * len(seats), "groups": len(groups)},
        "tally": tally,
        "histogram": [points[half_points] for half_points in range(2 * len(seats) + 1)],
        "outputs": [],
    }


def _ask(programs: Mapping[str, GameProgram], side: str, moves: Sequence[str]) -> Turn:
    """An error says which side it is about, so that the other is not blamed for it."""
    try:
        return programs[side].turn(moves)
    except (BadMove, NoTurn) as error:
        raise NotPlayed(f"player {side} cannot play: {error}") from error


def main(arguments: Sequence[str], folder: Path) -> None:
    """Write tally and histogram of the finished groups. Raises NotPlayed without any."""
    parser = argparse.ArgumentParser(prog="python -m executors.agent.version_match", allow_abbrev=False)
    parser.add_argument("--sides", required=True, help="two programs, as the node says them")
    parser.add_argument("--a", type=Path, required=True, help="the model of the first one")
    parser.add_argument("--b", type=Path, required=True)
    parser.add_argument("--players", type=int, default=2)
    parser.add_argument("--groups", type=int, default=1)
    parser.add_argument("--seed", type=int, default=0)
    chosen = parser.parse_args(arguments)
    sides = msgspec.json.decode(chosen.sides, type=tuple[Side, Side])
    random, seats = Random(chosen.seed), seatings(chosen.players)
    programs: dict[str, GameProgram] = {}
    groups: list[list[str]] = []
    dealt: set[tuple[str, ...]] = set()
    try:
        for name, side, model in zip("ab", sides, (chosen.a, chosen.b), strict=True):
            place = folder / "players" / name
            try:
                programs[name] = GameProgram(place, side.program, model, side.config, side.params, idle_s=IDLE_S)
            except NoTurn as error:
                raise NotPlayed(f"player {name} cannot play: {error}") from error
        ask = partial(_ask, programs)
        while len(groups) < chosen.groups:
            began = opening(ask, random, dealt)
            groups.append([play_out(ask, sat, began) for sat in seats])
            print(f"{len(groups) * len(seats)} of {chosen.groups * len(seats)} games", flush=True)  # noqa: T201
    except Stopped:
        if not groups:
            raise NotPlayed("it was stopped before its first group of games ended; it says nothing") from None
    finally:
        for program in programs.values():
            program.close()
        for program in programs.values():
            program.wait()
    stopped = {"stopped": True} if len(groups) < chosen.groups else {}
    write_atomically(folder / "result.json", msgspec.json.encode({**result_of(groups, seats), **stopped}))


def _stop(number: int, frame: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    raise Stopped


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, _stop)
    try:
        main(sys.argv[1:], Path(os.environ["RINGRIFT_JOB_DIR"]))
    except NotPlayed as error:
        sys.exit(str(error))
