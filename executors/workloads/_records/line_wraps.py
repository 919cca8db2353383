"""Recognizes a game that is wrapped over several lines. Its last line can look like a whole game.

A break after a line that is clearly shorter than the longest lines is recognized only if the joined game is valid.
"""

from __future__ import annotations

import re

from executors.workloads._records import lines
from executors.workloads._records.record import Reason, Record, SkippedGameError
from executors.workloads._records.replays import Outcome, Replayer

#: A wrapped line can be shorter than the longest line by one word.
_WORD_CHARACTERS = 8
_MIN_WRAP_WIDTH = 20
#: Limits the memory and the time for a long series of lines without a result.
_MAX_OPEN_CHARACTERS = 20_000
#: One word of a label or of a row number, as in `Game 1:` or `12,`.
_LABEL_WORD = re.compile(r'[^\s,;:"]*[\s,;:"]+')
#: A label can name the players and the event. Each word costs one attempt to read the rest of the line.
_MAX_LABEL_WORDS = 32
#: Fewer moves after a label could be a number in a title.
_MIN_LABELLED_MOVES = 5


class WrapDetector:
    """Compares each line with the preceding lines that have neither a result nor the end of a game."""

    def __init__(self, replayer: Replayer, width: int) -> None:
        """`width` is the length of the longest line at the start of the file."""
        self._replayer = replayer
        self._width = width
        self._open_lines: list[str] = []
        self._open_characters = 0

    def count_wrapped_lines(self, text: str, outcome: Outcome) -> int:
        """Take the next line. Return the number of lines of the game that this line may continue, or 0."""
        self._width = max(self._width, len(text))
        has_ending = lines.remove_ending(text) != text
        is_game = outcome.error is None
        is_continuation = bool(self._open_lines) and (is_game or has_ending) and self._may_continue(text, has_ending)
        line_count = len(self._open_lines) + 1 if is_continuation else 0
        is_closed = has_ending or (is_game and not is_continuation)
        if is_closed or self._open_characters > _MAX_OPEN_CHARACTERS:
            self._open_lines = []
            self._open_characters = 0
        if is_closed or len(text) > _MAX_OPEN_CHARACTERS:
            return line_count
        if moves_text := text if self._open_lines else self._find_start_of_game(text):
            # The padding keeps the width of a line that had a label.
            self._open_lines.append(moves_text.rjust(len(text)))
            self._open_characters += len(text)
        return line_count

    def _find_start_of_game(self, text: str) -> str:
        """Return a line without its label, or an empty string for a title or a header."""
        if self._starts_with_legal_moves(text, 1):
            return text
        for _ in range(_MAX_LABEL_WORDS):
            label_word = _LABEL_WORD.match(text)
            if label_word is None:
                break
            text = text[label_word.end() :]
            if self._starts_with_legal_moves(text, _MIN_LABELLED_MOVES):
                return text
        return ""

    def _starts_with_legal_moves(self, text: str, count: int) -> bool:
        moves = self._replayer.split_moves(lines.remove_move_numbers(text).split())
        return len(moves) >= count and self._find_skip_reason(moves[:count]) is not Reason.ILLEGAL_MOVE

    def _may_continue(self, text: str, has_ending: bool) -> bool:
        if lines.starts_with_first_move_number(text):
            return False
        previous_line = self._open_lines[-1]
        fills_width = len(previous_line) >= max(self._width - _WORD_CHARACTERS, len(text))
        # The joined game need not be legal: it can be a bad game, or a line can break within a word.
        if fills_width and has_ending and self._width >= _MIN_WRAP_WIDTH:
            return True
        # The earlier open lines can be other, unfinished games.
        for start in {previous_line, " ".join(self._open_lines)}:
            reason = self._find_skip_reason(lines.remove_move_numbers(f"{start} {text}").split())
            if reason is None or (fills_width and reason in (Reason.NO_RESULT, Reason.INCOMPLETE)):
                return True
        return False

    def _find_skip_reason(self, words: list[str]) -> Reason | None:
        try:
            self._replayer.replay_record(Record(words))
        except SkippedGameError as error:
            return error.reason
        return None
