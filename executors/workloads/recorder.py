"""Converts the plies of self-play games into training positions with score targets."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from executors.workloads.engines import Decision
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.games.openspiel import OpenSpielState
from executors.workloads.shards import NO_ACTION, OpenSpielPositions, Positions, concatenate_padded

SEARCH_SHARE = 0.1  # Weight of each ply's search estimate in the score target, which averages over about 10 plies.
#: The same in a game with chance, where later plies add more luck than information. Stored games depend on both.
SEARCH_SHARE_WITH_CHANCE = 0.2


class Recorder:
    """Buffers the plies of games in progress and converts finished games into training positions."""

    def __init__(self, game: AnyGame, seed: int, count: int) -> None:
        self.game = game
        self.seed = seed
        self._plies: list[dict[str, Array]] = []
        self._scores = np.zeros((count, game.players), np.float16)
        self._started = np.zeros(count, np.bool_)
        self._finished = np.zeros(count, np.bool_)
        no_games = np.zeros(0, np.int64)
        self.add(game.start(0), Decision(no_games, np.zeros((0, game.actions))), no_games)

    def add(self, state: State, decision: Decision, number: Array) -> None:
        """Record one ply for each game whose ID is in ``number``."""
        search_score = np.full(len(number), np.nan) if decision.score is None else decision.score
        if self.game.has_chance:
            # An untrained network gives all players the same score, which would erase the results from the targets.
            search_score = np.where(np.isclose(search_score, 1 / self.game.players), np.nan, search_score)
        columns = {
            "observation": self.game.observe(state),
            "policy": decision.policy.astype(np.float16),
            "mover": self.game.mover(state),
            "game": number,
            "search_score": search_score.astype(np.float32),
        }
        if isinstance(state, OpenSpielState):
            choices = _pad_action_lists_to_matrix(state.choices.tolist())
            plies = zip(state.states, decision.action, self._started[number], strict=True)
            moves = [[action] if started else [*position.history(), action] for position, action, started in plies]
            policy = np.take_along_axis(columns["policy"], choices, 1) * (choices != NO_ACTION)
            columns |= {"policy": policy, "choices": choices, "moves": _pad_action_lists_to_matrix(moves)}
        self._started[number] = True
        self._plies.append(columns)

    def add_outcomes(self, state: State, outcomes: Array, number: Array) -> None:
        """Record chance nodes, so that the network learns their scores. Those of an opening are omitted."""
        rows = np.flatnonzero(self._started[number])
        no_policy = np.zeros((len(rows), self.game.actions), np.float16)
        self.add(state.take(rows), Decision(outcomes[rows], no_policy), number[rows])

    def finish(self, number: Array, scores: Array) -> None:
        self._finished[number] = True
        self._scores[number] = scores

    def drain(self) -> Positions:
        """Remove and return the positions of all finished games, ordered by game and then by ply."""
        columns = {name: concatenate_padded([ply[name] for ply in self._plies]) for name in self._plies[0]}
        finished = self._finished[columns["game"]]
        self._plies = [{name: column[~finished] for name, column in columns.items()}]
        order = np.flatnonzero(finished)[np.argsort(columns["game"][finished], kind="stable")]
        columns = {name: column[order] for name, column in columns.items()}
        game, mover, search_score = columns["game"], columns.pop("mover"), columns.pop("search_score")
        seats = (np.arange(self.game.players) + mover[:, None]) % self.game.players
        starts = np.flatnonzero(np.diff(game, prepend=-1))
        ply = np.arange(len(game)) - np.repeat(starts, np.diff(np.append(starts, len(game))))
        score = np.take_along_axis(self._scores[game], seats, 1)
        rows = (OpenSpielPositions if self.game.openspiel else Positions)(
            **columns, score=score, target=score, ply=ply.astype(np.int32), seed=np.full(len(game), self.seed, np.int64)
        )
        target = targets(score.astype(np.float32), search_score, ply, mover, weigh_estimates(self.game, rows))
        return replace(rows, target=target.astype(np.float16))


def _pad_action_lists_to_matrix(rows: list[list[int]]) -> Array:
    """Return lists of actions as an int32 matrix that is padded with NO_ACTION."""
    matrix = np.full((len(rows), max([1, *map(len, rows)])), NO_ACTION, np.int32)
    for matrix_row, actions in zip(matrix, rows, strict=True):
        matrix_row[: len(actions)] = actions
    return matrix


def weigh_estimates(game: AnyGame, rows: Positions) -> Array | None:
    """Return the weight of each ply's search estimate in a game with chance, and None for any other game.

    The plies after a random move say nothing about the position before it. The less the search has favored the played
    move, the more its own estimate therefore replaces them.
    """
    if not (game.has_chance and isinstance(rows, OpenSpielPositions)):
        return None
    played = rows.moves[np.arange(len(rows)), (rows.moves != NO_ACTION).sum(1) - 1]
    policy = rows.policy.astype(np.float32)
    favor = (policy * (rows.choices == played[:, None])).sum(1) / policy.max(1, initial=1e-6)
    weights: Array = 1 - (1 - SEARCH_SHARE_WITH_CHANCE) * favor
    return weights


def targets(score: Array, belief: Array, ply: Array, mover: Array | None = None, weights: Array | None = None) -> Array:
    """Compute the score targets [rows, players] for training, starting with the player to move.

    ``score`` is the game outcome, and ``belief`` [rows] is the search's estimate for the player to move. Each target
    mixes SEARCH_SHARE of that estimate with the next ply's target, or with the outcome on the last ply. A late blunder
    therefore has less effect on the targets of early positions. If a ply was not searched, its target is the outcome.

    ``mover`` [rows] is the seat to move. Without it, the seats are assumed to move in strict rotation. ``weights`` from
    `weigh_estimates` replace SEARCH_SHARE. A ply without a search, such as a chance node, then takes the next target.
    """
    target = score.copy()
    is_last_ply = np.append(ply[1:] == 0, True)
    seats = _compute_player_indices_at_next_ply(score, ply, mover)
    for turn in range(int(ply.max(initial=-1)), -1, -1):
        rows = np.flatnonzero((ply == turn) & (~np.isnan(belief) | (weights is not None)))
        following = np.take_along_axis(target[(rows + 1) % len(target)], seats[rows], 1)
        next_target = np.where(is_last_ply[rows, None], score[rows], following)
        mover_estimate, opponent_targets = belief[rows, None], next_target[:, 1:]
        sums = opponent_targets.sum(1, keepdims=True)
        opponent_shares = np.where(sums > 0, opponent_targets / np.maximum(sums, 1e-6), 1 / opponent_targets.shape[1])
        estimates = np.concatenate([mover_estimate, (1 - mover_estimate) * opponent_shares], 1)
        share = SEARCH_SHARE if weights is None else weights[rows, None]
        target[rows] = np.where(np.isnan(mover_estimate), next_target, (1 - share) * next_target + share * estimates)
    return target


def beliefs(score: Array, target: Array, ply: Array, mover: Array | None = None, weights: Array | None = None) -> Array:
    """Recover the search estimates [rows, players], starting with the player to move, by inverting `targets`.

    Positions that were not searched get NaN.
    """
    is_last_ply = np.append(ply[1:] == 0, True)
    following = np.take_along_axis(np.roll(target, -1, 0), _compute_player_indices_at_next_ply(score, ply, mover), 1)
    next_target = np.where(is_last_ply[:, None], score, following)
    share, unsearched_target = (SEARCH_SHARE, score) if weights is None else (weights[:, None], next_target)
    estimates = (target - (1 - share) * next_target) / share
    return np.where((target == unsearched_target).all(1, keepdims=True), np.nan, estimates)


def _compute_player_indices_at_next_ply(score: Array, ply: Array, mover: Array | None) -> Array:
    """Return the column that each player of a row has in the next row, int64 [rows, players]."""
    mover = ply if mover is None else mover
    players = score.shape[1]
    columns: Array = (np.arange(players) + (mover - np.roll(mover, -1))[:, None]) % players
    return columns
