"""One player's clock under GTP's time control: main time, followed by periods of Canadian byo-yomi."""

from __future__ import annotations

import math

#: The share of a move's time that the search may plan to use. The rest covers a slower search and the transmission.
SAFETY_FACTOR = 0.5


class GameClock:
    """Counts down between the controller's `time_left` commands, which are optional. The default has no limit."""

    def __init__(self, main_s: float = math.inf, period_s: float = 0, period_moves: int = 0) -> None:
        # In GTP, a period with time but without moves means no limit. Controllers also send only zeros for that.
        has_limit = period_moves > 0 if period_s else main_s > 0
        self._main_s = main_s if has_limit else math.inf
        self._period_s = period_s
        self._period_moves = period_moves if period_s else 0
        self._left_s = self._main_s
        #: The number of moves left in the current period, or 0 during the main time.
        self._moves_left = 0

    def reset(self) -> None:
        self.set_time_left(self._main_s, 0)

    def set_time_left(self, seconds: float, moves: int) -> None:
        self._left_s, self._moves_left = seconds, moves

    def allot_seconds(self, expected_moves: int) -> float:
        """Return the time for the next search, if the player still has to make ``expected_moves`` moves."""
        if self._moves_left:
            return SAFETY_FACTOR * self._left_s / self._moves_left
        period_share_s = self._period_s / self._period_moves if self._period_moves else 0
        return SAFETY_FACTOR * max(self._left_s / expected_moves, period_share_s)

    def record_move(self, seconds: float) -> None:
        self._left_s -= seconds
        if not self._moves_left and self._left_s < 0 and self._period_moves:
            self.set_time_left(self._left_s + self._period_s, self._period_moves)
        if self._moves_left == 1 and self._period_moves:
            self.set_time_left(self._period_s, self._period_moves)
        elif self._moves_left > 1:
            self._moves_left -= 1
