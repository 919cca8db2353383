"""Counts the lengths and results of self-play games, for the statistics that the cluster keeps of each config."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import numpy as np

from executors.workloads.games.base import Array, State
from executors.workloads.games.openspiel import OpenSpielState
from executors.workloads.shared_network import Message, MessageKind

#: The winners of a game that was cut off. Other games have one bit for each seat with the highest score.
NO_RESULT = 0


class OutcomeCounter:
    """The numbers of finished games and of their moves, by their winners."""

    def __init__(self) -> None:
        self._games: Counter[int] = Counter()
        self._moves: Counter[int] = Counter()

    def add_games(self, final_state: State, scores: Array, plies: Array) -> None:
        """Count finished games. `scores` is [games, seats], and `plies` includes the random opening moves."""
        is_best = scores == scores.max(1, keepdims=True)
        winners_by_game = is_best @ (1 << np.arange(scores.shape[1]))
        if isinstance(final_state, OpenSpielState):
            # Training scores a game that was cut off as a draw, but the players have not drawn it.
            winners_by_game[[not position.is_terminal() for position in final_state.states]] = NO_RESULT
        for winners, moves in zip(winners_by_game.tolist(), plies.tolist(), strict=True):
            self._games[winners] += 1
            self._moves[winners] += moves

    def build_reports(self) -> list[Message]:
        return [
            Message(MessageKind.OUTCOME, games, moves=self._moves[winners], winners=winners)
            for winners, games in self._games.items()
        ]


def sum_outcome_reports(reports: Iterable[Message], seats: int) -> dict[str, int]:
    """Return the counts of a job's result, from the outcome reports of all its search processes."""
    all_seats = (1 << seats) - 1
    counts = dict.fromkeys(["moves", "draws", *(f"wins_seat_{seat + 1}" for seat in range(seats))], 0)
    for report in reports:
        counts["moves"] += report.moves
        if report.winners == NO_RESULT:
            counts["cut_off_games"] = counts.get("cut_off_games", 0) + report.games
        elif report.winners == all_seats:
            counts["draws"] += report.games
        else:
            for seat in range(seats):
                if report.winners & (1 << seat):
                    counts[f"wins_seat_{seat + 1}"] += report.games
    return counts
