"""Replays the records of a built-in game as training positions, and the games of a shard as records."""

from __future__ import annotations

import numpy as np

from executors.workloads._drop_replay import restore_drop_game
from executors.workloads._records.move_names import build_column_pattern, split_joined_moves
from executors.workloads._records.record import (
    PlayedGame,
    Reason,
    Record,
    SkippedGameError,
    decide_scores,
    parse_result,
    quote,
)
from executors.workloads.games import boards
from executors.workloads.games.dropk import Drop, DropK
from executors.workloads.shards import Positions

#: The most partial openings that are tried to find an order for the discs of a random opening.
_MAX_OPENING_STEPS = 100_000


class DropKGames:
    """A move is the number of its column, starting at 1."""

    def __init__(self, game: DropK) -> None:
        self._game = game
        self._columns = boards.board(boards.CONFIGS[game.key].board).columns
        self._actions = {str(action + 1): action for action in range(game.actions)}

    def split_moves(self, words: list[str]) -> list[str]:
        """Separate the moves that are written without spaces."""
        return split_joined_moves(words, build_column_pattern(self._game.actions))

    def replay_record(self, record: Record) -> tuple[Positions, bytes]:
        """Return a game's positions, and bytes that identify it. Raises SkippedGameError."""
        game = self._game
        words = self.split_moves(record.moves)
        stated_scores = parse_result(words[-1]) if words else None
        states, actions = [game.start(1)], list[int]()
        for number, word in enumerate(words[:-1] if stated_scores else words, 1):
            if game.done(states[-1])[0]:
                raise SkippedGameError(Reason.TOO_LONG, f"the game ends before move {number}, {quote(word)}")
            if word not in self._actions or not game.legal(states[-1])[0, self._actions[word]]:
                raise SkippedGameError(Reason.ILLEGAL_MOVE, f"move {number} is {quote(word)}")
            actions.append(self._actions[word])
            states.append(game.step(states[-1], np.array(actions[-1:])))
        if not game.done(states[-1])[0]:
            # A shard of these games omits the last move, and its readers infer that move from the end of the game.
            raise SkippedGameError(Reason.INCOMPLETE, "the moves do not end the game")
        scores = decide_scores(record, stated_scores, self._read_scores(states[-1]), game.players)
        plies = np.arange(len(actions), dtype=np.int32)
        score = np.array(scores, np.float16)[(np.arange(game.players) + plies[:, None]) % game.players]
        policy = np.eye(game.actions, dtype=np.float16)[actions]
        zeros = np.zeros(len(actions), np.int64)
        return Positions(game.observe(Drop.join(states[:-1])), policy, score, score, zeros, plies, zeros), bytes(
            actions
        )

    def _read_scores(self, state: Drop) -> tuple[float, ...]:
        is_winner = (self._game.scores(state)[0] > 0).tolist()
        return tuple(wins / sum(is_winner) for wins in is_winner)

    def read_played_game(self, rows: Positions) -> PlayedGame:
        """Return the game that consists of these rows of a shard. Raises SkippedGameError."""
        states, actions = restore_drop_game(self._game, rows)
        moves = [str(action + 1) for action in (*self._order_opening(states), *actions.tolist())]
        return PlayedGame(moves, self._read_scores(states.take(np.array([-1]))))

    def _order_opening(self, states: Drop) -> list[int]:
        """Return moves that lead to the first position, because a shard does not store the random opening."""
        cells = states.cells[0].tolist()
        pending = [(tuple(states.heights[0].tolist()), list[int]())]
        visited: set[tuple[int, ...]] = set()
        while pending and len(visited) < _MAX_OPENING_STEPS:
            heights, later_moves = pending.pop()
            if not any(heights):
                return later_moves
            last_disc = (sum(heights) - 1) % self._game.players + 1
            for column, height in enumerate(heights):
                earlier_heights = (*heights[:column], height - 1, *heights[column + 1 :])
                if height and cells[self._columns[column][height - 1]] == last_disc and earlier_heights not in visited:
                    visited.add(earlier_heights)
                    pending.append((earlier_heights, [column, *later_moves]))
        raise SkippedGameError(Reason.SETUP, "no order of moves was found for the random opening")
