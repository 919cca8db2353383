"""Solves OpenSpiel's Pig for two players, and scores any policy against the optimal one.

A table is indexed [own score, opponent's score, turn total]. A policy is a table that is true where the player rolls.
The solver ignores that OpenSpiel ends a game as a draw after 1,000 moves.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from executors.workloads.games.base import Array

ROLL, STOP = 0, 1
#: The faces of the die that add to the turn total. The remaining face ends the turn.
FACES = range(2, 7)
TOLERANCE = 1e-13
#: OpenSpiel's move number for each point that the players have banked, on average under optimal play.
MOVES_PER_POINT = 1.2

#: Returns an action for each `pyspiel.State`.
Player = Callable[[Sequence[Any]], Sequence[int]]


def evaluate_turn(replies: Array, policy: Array | None) -> tuple[Array, Array]:
    """Return the win probabilities at the start of a turn, and the table of how much rolling gains over stopping.

    `replies` has the opponent's win probabilities at the start of the next turn. No `policy` means the best decisions.
    """
    goal = len(replies)
    banked = np.vstack([1 - replies.T, np.ones((goal, goal))])
    gains, later_values = [], [np.ones((goal, goal))] * FACES[-1]
    for total in range(goal - 1, -1, -1):
        stopping = banked[total : total + goal]
        rolling = sum(later_values[1:], banked[:goal]) / (len(FACES) + 1)
        gains.append(rolling - stopping)
        rolls = gains[-1] > 0 if policy is None else policy[:, :, total]
        later_values = [np.where(rolls, rolling, stopping), *later_values[:-1]]
    return later_values[0], np.moveaxis(np.array(gains[::-1]), 0, 2)


class PigSolution:
    """The optimal `policy` of `pig(winscore=goal)`, its table of `gains` from rolling, and the `seat_values`."""

    def __init__(self, goal: int) -> None:
        values, previous_values = np.full((goal, goal), 0.5), np.zeros((goal, goal))
        while not np.allclose(values, previous_values, 0, TOLERANCE):
            previous_values = values
            values, self.gains = evaluate_turn(values, None)
        self.goal = goal
        self.policy = self.gains > 0
        self.seat_values = np.array([values[0, 0], 1 - values[0, 0]])
        self._values = values

    def score_policy(self, policy: Array, seat: int) -> float:
        """Return the probability that a policy beats the optimal one. It must stop wherever that wins the game."""
        replies, previous_replies = self._values, np.zeros_like(self._values)
        while not np.allclose(replies, previous_replies, 0, TOLERANCE):
            previous_replies = replies
            values, _ = evaluate_turn(replies, policy)
            replies, _ = evaluate_turn(values, self.policy)
        return float(1 - replies[0, 0] if seat else values[0, 0])

    def choose_actions(self, positions: Sequence[Any]) -> list[int]:
        return [ROLL if self._measure_gain(position) > 0 else STOP for position in positions]

    def score_game(self, end: Any, seat: int) -> float:
        """Return the seat's value less the win probability that its decisions gave away in a finished game.

        Against the optimal policy, the mean of this score equals the share of wins, and varies far less.
        """
        position, score = end.get_game().new_initial_state(), float(self.seat_values[seat])
        for action in end.history():
            if position.current_player() == seat:
                gain = self._measure_gain(position)
                score -= max(-gain if action == ROLL else gain, 0)
            position.apply_action(action)
        return score

    def tabulate_policy(self, rules: Any, player: Player, seat: int) -> Array:
        """Ask a player in each position that it can reach against the optimal policy. The other entries are false."""
        policy = np.zeros_like(self.policy)
        turn_starts: dict[tuple[int, int], Any] = {}

        def ask_player(own_scores: Array, other_scores: Array, total: int) -> Array:
            score_pairs = list(zip(own_scores.tolist(), other_scores.tolist(), strict=True))
            if not total:
                turn_starts.update({pair: build_turn_start(rules, seat, *pair) for pair in score_pairs})
            rolls = np.equal(player([roll_points(turn_starts[pair], total) for pair in score_pairs]), ROLL)
            policy[own_scores, other_scores, total] = rolls
            return rolls

        def play_optimal_turns(starts: Array) -> Array:
            return find_next_starts(starts, lambda *index: self.policy[index])

        starts, known_starts = np.zeros((2, self.goal, self.goal), np.bool_)
        starts[0, 0] = True
        if seat:
            starts = play_optimal_turns(starts)
        while starts.any():
            known_starts |= starts
            starts = play_optimal_turns(find_next_starts(starts, ask_player)) & ~known_starts
        return policy

    def _measure_gain(self, position: Any) -> float:
        """Return the win probability that rolling gains over stopping in a `pyspiel.State`, or 0 if it must stop."""
        return float(self.gains[read_index(position)]) if ROLL in position.legal_actions() else 0


def find_next_starts(starts: Array, choose_rolls: Callable[[Array, Array, int], Array]) -> Array:
    """Return the scores at which the opponent's turn can start. Both masks are indexed [mover's score, other score]."""
    goal = len(starts)
    next_starts, reached = np.zeros_like(starts), np.zeros((goal, goal, goal + FACES[-1]), np.bool_)
    reached[:, :, 0] = starts
    for total in range(goal):
        own_scores, other_scores = np.nonzero(reached[: goal - total, :, total])
        if len(own_scores):
            rolls = choose_rolls(own_scores, other_scores, total)
            reached[own_scores[rolls], other_scores[rolls], total + FACES.start : total + FACES.stop] = True
            next_starts[other_scores, own_scores + total * ~rolls] = True
    return next_starts


def read_index(position: Any) -> tuple[int, int, int]:
    first_score, second_score, total, seat = map(int, re.findall(r"\d+", str(position)))
    return (second_score, first_score, total) if seat else (first_score, second_score, total)


def roll_points(position: Any, points: int) -> Any:
    """Return the position after rolls that add up to `points`, with as many rolls as that takes on average."""
    position = position.clone()
    for rolls_left in range((points + 2) // 4, 0, -1):
        face = points // rolls_left
        position.apply_action(ROLL)
        position.apply_action(face - 1)
        points -= face
    return position


def build_turn_start(rules: Any, seat: int, own_score: int, other_score: int) -> Any:
    """Return the `pyspiel.State` in which a seat starts a turn, with a move number that is typical for the scores."""
    position = rules.new_initial_state()
    for score in (other_score, own_score) if seat else (own_score, other_score):
        position = roll_points(position, score).child(STOP)
    while position.current_player() != seat or position.move_number() < MOVES_PER_POINT * (own_score + other_score):
        position.apply_action(STOP)
    return position
