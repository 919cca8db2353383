"""Tournament formats without elimination: round robin and Swiss."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import groupby

from statemachine.evaluation.meetings import (
    NOBODY,
    MatchState,
    PlanScoreboard,
    PlanState,
    StandingsRow,
    find_sole_leader,
)
from statemachine.evaluation.pairing import Pair, minimize_rematches


def iter_round_robin_pairings(players: tuple[str, ...]) -> Iterator[tuple[str, int, str, str]]:
    """Yield the name, round and players of each match, pairing all players in the fewest possible rounds.

    If the number of players is odd, one player has a bye in each round.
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
        # Circle method: keep the first player fixed and rotate the others by one position.
        wheel.insert(1, wheel.pop())


def iter_playable_round_robin_matches(record: PlanScoreboard) -> Iterator[MatchState]:
    """Yield the round-robin matches that can be played now. A player must finish one match before starting the next."""
    players = record.spec.players
    busy: set[str] = set()
    for name, number, a, b in iter_round_robin_pairings(players):
        if record.has_required_games(name, a, b):
            continue
        meeting = record.compute_match_state(name, number, a, b)
        if meeting.over:
            continue
        if a not in busy and b not in busy:
            yield meeting
        busy |= {a, b}
        if len(busy) >= len(players) - 1:
            return


def compute_round_robin_state(record: PlanScoreboard) -> PlanState:
    meetings = tuple(record.compute_match_state(*pairing) for pairing in iter_round_robin_pairings(record.spec.players))
    table = record.compute_standings(meetings)
    over = all(meeting.over for meeting in meetings)
    return PlanState(meetings, table, over, find_sole_leader(table) if over else "")


def swiss_round_count(players: int) -> int:
    """Return the number of rounds after which at most one player has won every match."""
    return (players - 1).bit_length()


def compute_swiss_state(record: PlanScoreboard) -> PlanState:
    """Compute a Swiss tournament, in which each round pairs players with similar scores that have not yet met."""
    players = record.spec.players
    # Each player can meet every other player once, and also have one bye if the number of players is odd.
    max_rounds = len(players) - 1 + len(players) % 2
    rounds = min(record.spec.rounds or swiss_round_count(len(players)), max_rounds)
    meetings: list[MatchState] = []
    for number in range(1, rounds + 1):
        pairs = _pair_swiss_round(record, number, meetings)
        meetings += [
            record.compute_match_state(f"{number}.{table}", number, a, b) for table, (a, b) in enumerate(pairs, 1)
        ]
        if not all(meeting.over for meeting in meetings[-len(pairs) :]):
            return PlanState(tuple(meetings), record.compute_standings(meetings), over=False)
    table = record.compute_standings(meetings)
    return PlanState(tuple(meetings), table, over=True, winner=find_sole_leader(table))


def _pair_swiss_round(record: PlanScoreboard, number: int, previous_meetings: list[MatchState]) -> list[Pair]:
    """Return the pairings for round `number`, avoiding rematches where possible."""
    pair_counts = Counter(frozenset((meeting.a, meeting.b)) for meeting in previous_meetings)
    pairs = _pair_by_score(record.compute_standings(previous_meetings), pair_counts)
    if not any(pair_counts[frozenset(pair)] for pair in pairs):
        return pairs
    improved_pairs = minimize_rematches(pairs, lambda a, b: a == b or pair_counts[frozenset((a, b))] > 0)
    # Release 0.2.0 paired such rounds differently, so a round that has already started keeps its original pairings.
    for table, (a, b) in enumerate(pairs, 1):
        is_replaced = (a, b) not in improved_pairs
        if is_replaced and record.find_head_to_head_totals(f"{number}.{table}", a, b) is not None:
            return pairs
    return improved_pairs


def _pair_by_score(table: tuple[StandingsRow, ...], pair_counts: Counter[frozenset[str | None]]) -> list[Pair]:
    """Pair players with similar scores. Any bye goes to the lowest-ranked of the players with the fewest byes."""
    bye_player = NOBODY
    if len(table) % 2:
        lowest_first = [line.player for line in reversed(table)]
        bye_player = min(lowest_first, key=lambda player: pair_counts[frozenset((player, NOBODY))])
    pairs: list[Pair] = []
    remaining: list[str] = []
    for _, lines in groupby(table, lambda line: line.points):
        remaining += [line.player for line in lines if line.player != bye_player]
        # Pair the upper half of each score group with the lower half. Players without a new opponent move to the next
        # group.
        upper, remaining = remaining[: len(remaining) // 2], remaining[len(remaining) // 2 :]
        unpaired = []
        for a in upper:
            b = next((b for b in remaining if not pair_counts[frozenset((a, b))]), NOBODY)
            if b:
                remaining.remove(b)
                pairs.append((a, b))
            else:
                unpaired.append(a)
        remaining = unpaired + remaining
    pairs += zip(remaining[::2], remaining[1::2], strict=True)
    for place, (a, b) in enumerate(pairs):
        if pair_counts[frozenset((a, b))]:
            _swap_opponents(pairs, place, pair_counts)
    if bye_player:
        pairs.append((bye_player, NOBODY))
    return pairs


def _swap_opponents(pairs: list[Pair], place: int, pair_counts: Counter[frozenset[str | None]]) -> None:
    """Resolve a rematch by swapping opponents with the nearest pair for which the swap causes no rematch, if any."""
    a, b = pairs[place]
    for other in sorted(range(len(pairs)), key=lambda other: abs(other - place)):
        c, d = pairs[other]
        for first_pair, second_pair in (((a, c), (b, d)), ((a, d), (b, c))):
            if other != place and not pair_counts[frozenset(first_pair)] and not pair_counts[frozenset(second_pair)]:
                pairs[place], pairs[other] = first_pair, second_pair
                return
