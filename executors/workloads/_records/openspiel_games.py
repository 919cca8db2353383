"""Replays the records of an OpenSpiel game as training positions, and the games of a shard as records."""

from __future__ import annotations

from itertools import chain
from typing import Any

import numpy as np

from executors.workloads._records.move_names import choose_move_names, wrap_state
from executors.workloads._records.record import (
    PlayedGame,
    Reason,
    Record,
    Scores,
    SkippedGameError,
    compute_fingerprint,
    decide_scores,
    format_result,
    parse_result,
    quote,
)
from executors.workloads.games.base import Array
from executors.workloads.games.openspiel import CHANCE_PLAYER, OpenSpielGame, OpenSpielState
from executors.workloads.shards import NO_ACTION, OpenSpielPositions, Positions


def _identify_game(positions: OpenSpielPositions, scores: Scores) -> bytes:
    return positions.moves.tobytes() + format_result(scores).encode()


class OpenSpielGames:
    def __init__(self, game: OpenSpielGame) -> None:
        self._game = game
        self._names = choose_move_names(game)
        start = game.start(1)
        self._start = start.states[0]
        self._first_seat = int(start.mover[0])
        name = game.openspiel.partition("(")[0]
        self._is_go = name == "go"
        self._pass_action = game.cells if name in ("go", "othello") else None
        #: Othello's records usually omit the passes, which are always forced.
        self._omitted_choices = [game.cells] if name == "othello" else None

    def split_moves(self, words: list[str]) -> list[str]:
        """Separate the moves that are written without spaces."""
        return self._names.split_words(words)

    def replay_record(self, record: Record) -> tuple[Positions, bytes]:
        """Return a game's positions, and bytes that identify it. Raises SkippedGameError."""
        states, choices, actions, stated_scores = self._play_moves(record)
        final_scores = None if choices[-1] else self._read_scores(states[-1])
        if record.has_agreed_result and final_scores not in (None, stated_scores) and self._ends_with_passes(actions):
            # The players have removed dead stones. Under these rules, they would have had to capture them first.
            del actions[-2:]
            final_scores = None
        if all(state.is_chance_node() for state in states[: len(actions)]):
            raise SkippedGameError(Reason.NO_MOVES, "the game has no moves")
        scores = decide_scores(record, stated_scores, final_scores, self._game.players)
        positions = self._build_positions(states[: len(actions)], choices[: len(actions)], actions, scores)
        return positions, _identify_game(positions, scores)

    def _play_moves(self, record: Record) -> tuple[list[Any], list[list[int]], list[int], Scores | None]:
        """Return each position with its legal actions or outcomes, those that were played, and the stated result."""
        states, choices, actions = [self._start], [self._start.legal_actions()], list[int]()

        def play_action(action: int) -> None:
            actions.append(action)
            states.append(states[-1].child(action))
            choices.append(states[-1].legal_actions() if len(actions) < self._game.max_plies else [])

        words = self.split_moves(record.moves)
        for number, word in enumerate(words, 1):
            action = self._names.find_action(states[-1], word) if choices[-1] else None
            if action not in choices[-1] and choices[-1] == self._omitted_choices:
                play_action(choices[-1][0])
            if action is not None and action in choices[-1]:
                play_action(action)
            elif number == len(words) and record.scores is None and (scores := parse_result(word)):
                return states, choices, actions, scores
            elif choices[-1]:
                raise SkippedGameError(Reason.ILLEGAL_MOVE, f"move {number} is {quote(word)}")
            elif self._pass_action is None or self._names.find_action(states[-1], word) != self._pass_action:
                detail = f"under the config's rules, the game ends before move {number}, {quote(word)}"
                raise SkippedGameError(Reason.TOO_LONG, detail)
        return states, choices, actions, record.scores

    def _ends_with_passes(self, actions: list[int]) -> bool:
        return actions[-2:] == [self._pass_action] * 2

    def _read_scores(self, position: Any) -> Scores:
        scores_by_seat = self._game.scores(wrap_state(position, []))[0]
        return self._order_by_first_move(scores_by_seat, 0)

    def _order_by_first_move(self, scores: Array, first_seat: int) -> Scores:
        """Convert scores that start with `first_seat`, and undo their rounding."""
        is_winner = [score > 0 for score in scores.tolist()]
        offset = (self._first_seat - first_seat) % len(is_winner)
        return tuple(wins / max(sum(is_winner), 1) for wins in is_winner[offset:] + is_winner[:offset])

    def _build_positions(
        self, states: list[Any], choices: list[list[int]], actions: list[int], scores: Scores
    ) -> OpenSpielPositions:
        game, batch = self._game, self._build_state_batch(states, choices, actions)
        # As in self-play, the chance events before the first move have no rows of their own.
        opening_plies = int(batch.chance.argmin())
        batch = batch.take(np.arange(opening_plies, len(actions)))
        rows = len(actions) - opening_plies
        played = np.array(actions[opening_plies:], np.int32)[:, None]
        moves = np.full((rows, opening_plies + 1), NO_ACTION, np.int32)
        moves[:, :1] = played
        moves[0] = actions[: opening_plies + 1]
        choice_counts = np.fromiter(map(len, batch.choices), np.int64, rows)
        is_choice = np.arange(choice_counts.max()) < choice_counts[:, None]
        padded_choices = np.full(is_choice.shape, NO_ACTION, np.int32)
        padded_choices[is_choice] = list(chain.from_iterable(batch.choices))
        turns = (np.arange(game.players) + batch.mover[:, None] - self._first_seat) % game.players
        score = np.array(scores, np.float16)[turns]
        policy = (padded_choices == played).astype(np.float16)
        zeros, plies = np.zeros(rows, np.int64), np.arange(rows, dtype=np.int32)
        return OpenSpielPositions(game.observe(batch), policy, score, score, zeros, plies, zeros, padded_choices, moves)

    def _build_state_batch(self, states: list[Any], choices: list[list[int]], actions: list[int]) -> OpenSpielState:
        """Return the positions of one game as `OpenSpielGame.step` would, without its cost for each ply."""
        count, plies = len(states), np.arange(len(states))
        players = np.array([state.current_player() for state in states], np.int64)
        is_chance = players == CHANCE_PLAYER
        latest_moves = np.maximum.accumulate(np.where(is_chance, 0, plies))
        player_choices = ([] if is_event else legal for legal, is_event in zip(choices, is_chance, strict=True))
        return OpenSpielState(
            states=np.fromiter(states, object, count),
            choices=np.fromiter(player_choices, object, count),
            mover=players[latest_moves].clip(min=0),
            done=np.zeros(count, np.bool_),
            passed=np.append(False, np.array(actions[:-1]) >= self._game.cells),
            ply=plies + self._start.move_number(),
            chance=is_chance,
            continued=np.append(False, np.diff(players) == 0) & ~is_chance & self._game.has_chance,
        )

    def read_played_game(self, rows: Positions) -> PlayedGame:
        """Return the game that consists of these rows of a shard. Raises SkippedGameError."""
        assert isinstance(rows, OpenSpielPositions)
        position, moves, last_mover = self._start, list[str](), self._first_seat
        for action in rows.moves[rows.moves != NO_ACTION].tolist():
            if action not in position.legal_actions():
                raise SkippedGameError(Reason.ILLEGAL_MOVE, f"move {len(moves) + 1} is the action {action}")
            moves.append(self._names.name_action(position, action))
            last_mover = last_mover if position.is_chance_node() else position.current_player()
            position = position.child(action)
        scores = self._order_by_first_move(rows.score[-1], last_mover)
        # People leave dead stones on the board, so a count would not give the margin of their record.
        is_imported = int(rows.seed[0]) == compute_fingerprint(_identify_game(rows, scores))
        is_counted = self._is_go and position.is_terminal() and scores[0] != scores[1] and not is_imported
        return PlayedGame(moves, scores, self._count_black_lead(position) if is_counted else None)

    def _count_black_lead(self, position: Any) -> float:
        from sgfmill.boards import Board  # The extra of the built-in games lacks this library.

        size = self._game.board.rows
        planes = np.reshape(position.observation_tensor(0), (-1, size, size))
        board = Board(size)
        board.apply_setup(*(list(map(tuple, np.argwhere(plane).tolist())) for plane in planes[:2]), [])
        return float(board.area_score() - position.get_game().get_parameters()["komi"])
