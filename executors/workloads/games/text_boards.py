"""The boards of the OpenSpiel games that are shown as text."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from executors.workloads.games.openspiel import CHANCE_PLAYER

MAX_NAME_LENGTH = 80


class TextBoard:
    """OpenSpiel's own text of a game."""

    def draw(self, state: Any, outcomes: Sequence[str]) -> list[str]:
        """Return the lines of a board. `outcomes` are the latest chance outcomes, which some games do not show."""
        # For variants of chess, str() gives only the FEN.
        text = state.debug_string() if hasattr(state, "debug_string") else str(state)
        return [*text.strip("\n").splitlines(), *_format_outcomes(outcomes)]

    def name_outcome(self, state: Any, outcome: int) -> str:
        text = " ".join(state.action_to_string(CHANCE_PLAYER, outcome).split())
        # Some games start with the number of the outcome, which a reader would take for the roll.
        return re.sub(r"^chance outcome \d+ \((.*)\)$", r"\1", text)[:MAX_NAME_LENGTH] or f"outcome {outcome}"


class PigBoard(TextBoard):
    """The scores of Pig. OpenSpiel's text numbers the players from 0, and omits the goal."""

    def draw(self, state: Any, outcomes: Sequence[str]) -> list[str]:
        *scores, turn_total, mover = map(int, re.findall(r"\d+", str(state))[: state.num_players() + 2])
        lines = [f"Player {seat + 1}: {score:3}" for seat, score in enumerate(scores)]
        if not state.is_terminal():
            lines[mover] += f"  turn total {turn_total}"
        goal = state.get_game().get_parameters()["winscore"]
        return [f"First to {goal} wins", "", *lines, *_format_outcomes(outcomes)]

    def name_outcome(self, state: Any, outcome: int) -> str:
        face = super().name_outcome(state, outcome).removeprefix("Roll ")
        return f"die {face}" if outcome else f"die {face} (turn lost)"


def _format_outcomes(outcomes: Sequence[str]) -> list[str]:
    return ["", *(f"Last outcome: {outcome}" for outcome in outcomes)] if outcomes else []
