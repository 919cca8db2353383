"""Tournaments in rounds in which nobody is out: round robin and Swiss."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import groupby

from statemachine.evaluation.meetings import NOBODY, Line, Meeting, PlanReading, Record, only_first
from statemachine.evaluation.pairing import Pair, renewed


def round_robin(players: tuple[str, ...]) -> Iterator[tuple[str, int, str, str]]:
    """Everybody meets everybody, in as few rounds as can be: name, round and players of each match.

    With an odd number one rests in each round.
    """
    wheel = [*players]
    if len(wheel) % 2:
        wheel.append(NOBODY)
    half = len(wheel) // 2
    for number in range(1, len(wheel)):
        tables = 0
        for a, b in zip(wheel[:half], reversed(wheel[half:]), strict=True):
            if a and b:
                tables += 1
                yield f"{number}.{tables}", number, a, b
        # The first one stays, the others move on by one.
        wheel.insert(1, wheel.pop())


def due(record: Record) -> Iterator[Meeting]:
    """The matches of a round robin that are next. A player begins a match when the one before is over."""
    players = record.spec.players
    busy: set[str] = set()
    for name, number, a, b in round_robin(players):
        if record.has_games(name, a, b) or (meeting := record.meeting(name, number, a, b)).over:
            continue
        if a not in busy and b not in busy:
            yield meeting
        busy |= {a, b}
        if len(busy) >= len(players) - 1:
            return


def read_round_robin(record: Record) -> PlanReading:
    meetings = tuple(record.meeting(*one) for one in round_robin(record.spec.players))
    table = record.table(meetings)
    over = all(meeting.over for meeting in meetings)
    return PlanReading(meetings, table, over, only_first(table) if over else "")


def swiss_rounds(players: int) -> int:
    """The rounds after which one player at most has won all matches."""
    return (players - 1).bit_length()


def read_swiss(record: Record) -> PlanReading:
    """Each round pairs players of about equal points who have not met."""
    players = record.spec.players
    rounds = min(record.spec.rounds or swiss_rounds(len(players)), len(players) - 1 + len(players) % 2)
    meetings: list[Meeting] = []
    for number in range(1, rounds + 1):
        drawn = _draw(record, number, meetings)
        meetings += [record.meeting(f"{number}.{table}", number, a, b) for table, (a, b) in enumerate(drawn, 1)]
        if not all(meeting.over for meeting in meetings[-len(drawn) :]):
            return PlanReading(tuple(meetings), record.table(meetings), over=False)
    table = record.table(meetings)
    return PlanReading(tuple(meetings), table, over=True, winner=only_first(table))


def _draw(record: Record, number: int, before: list[Meeting]) -> list[Pair]:
    """The pairs of the next round, with new opponents for all where that is possible."""
    met = Counter(frozenset((meeting.a, meeting.b)) for meeting in before)
    pairs = _pair(record.table(before), met)
    if not any(met[frozenset(pair)] for pair in pairs):
        return pairs
    better = renewed(pairs, lambda a, b: a == b or met[frozenset((a, b))] > 0)
    others = ((f"{number}.{table}", *pair) for table, pair in enumerate(pairs, 1) if pair not in better)
    # Release 0.2.0 drew such rounds otherwise, and one that has begun goes on as it was drawn.
    return pairs if any(record.sums(*one) is not None for one in others) else better


def _pair(table: tuple[Line, ...], met: Counter[frozenset[str | None]]) -> list[Pair]:
    """Players of about equal points. With an odd number the last one who always had an opponent has none."""
    rests = NOBODY
    if len(table) % 2:
        rests = min((line.player for line in reversed(table)), key=lambda player: met[frozenset((player, NOBODY))])
    pairs: list[Pair] = []
    left: list[str] = []
    for _, lines in groupby(table, lambda line: line.points):
        left += [line.player for line in lines if line.player != rests]
        # The upper half of those with equal points meets the lower half; who finds nobody new goes to the next ones.
        upper, left = left[: len(left) // 2], left[len(left) // 2 :]
        alone = []
        for a in upper:
            b = next((b for b in left if not met[frozenset((a, b))]), NOBODY)
            if b:
                left.remove(b)
                pairs.append((a, b))
            else:
                alone.append(a)
        left = alone + left
    pairs += zip(left[::2], left[1::2], strict=True)
    for place, (a, b) in enumerate(pairs):
        if met[frozenset((a, b))]:
            _change_partners(pairs, place, met)
    return [*pairs, (rests, NOBODY)] if rests else pairs


def _change_partners(pairs: list[Pair], place: int, met: Counter[frozenset[str | None]]) -> None:
    """Have two who have met change partners with the nearest pair with which nobody meets again, if there is one."""
    a, b = pairs[place]
    for other in sorted(range(len(pairs)), key=lambda other: abs(other - place)):
        c, d = pairs[other]
        for one, two in (((a, c), (b, d)), ((a, d), (b, c))):
            if other != place and not met[frozenset(one)] and not met[frozenset(two)]:
                pairs[place], pairs[other] = one, two
                return
