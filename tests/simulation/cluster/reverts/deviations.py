"""Reverts of the exclusion of nodes with deviating games."""

from __future__ import annotations

from tests.simulation.cluster.directed import deviations
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert

REVERTS = {
    "speeds-are-not-compared": Revert(
        Rule.DEVIATIONS, deviations.play_fast_nonsense, {f"{CONTROLLERS}.health.game_criteria.SPEED_RATIO": NEVER}
    ),
    "excluded-games-stay-in-window": Revert(
        Rule.DEVIATIONS,
        deviations.play_one_move_games,
        {"statemachine.work.window.is_unfit_for_training": lambda *_: False},
    ),
}
