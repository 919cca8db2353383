"""Measures seat bias by playing the opponent of a gating match against itself.

An evaluation program that reports only win counts may give its first player the better seat in every game, so a
candidate of equal strength would pass. The opponent's score against itself is the score to expect from such a
candidate. Calibration is not needed if the job template sets `seats_a`, or if the program reports groups of games that
cover all seat rotations.
"""

from __future__ import annotations

from msgspec import Struct

from ringrift_cluster.controllers.evaluation.pairings import Pairing, next_evaluations
from ringrift_cluster.controllers.work_items import numbered_items
from statemachine.commands.work import AddWork
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.evaluation.validations import CALIBRATION_PREFIX
from statemachine.feature_levels import SEAT_COUNTS
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import score_of_counts, total_games
from statemachine.types import Tally

#: Minimum number of calibration games before a gating match can conclude. A longer match needs as many calibration
#: games as it has played itself.
MIN_GAMES = 192
#: Maximum number of calibration work items that are pending or running concurrently.
IN_FLIGHT = 2


class Calibration(Struct, frozen=True):
    """A player's results against itself, and the evaluation work items that produced them."""

    equal: ScoreSample
    #: Number of calibration games that must still be played before the gating match can continue.
    missing: int
    stem: str
    rows: tuple[Work, ...]

    @property
    def failures(self) -> list[str]:
        """The error messages of the calibration work items that produced no result."""
        return [error for item in self.rows if (error := _failure_reason(item))]


def read(state: State, config: GameConfig, test: Gauntlet) -> Calibration | None:
    """Return the calibration of a gating match, or None if the match does not need calibration."""
    template_name = config.gate.stage.template
    template = state.template(template_name)
    seats_known = not state.cluster.supports(SEAT_COUNTS) or template is None or template.seats_a is not None
    in_groups = len(test.histogram) > 3
    if seats_known or in_groups or not test.tally:
        return None
    # The name includes the template version, because a changed template may assign seats differently.
    version = row.version if (row := state.settings.get(f"template/{template_name}")) else 0
    player, _, harness = test.spec.opponent.partition("@")
    stem = f"{CALIBRATION_PREFIX}{test.spec.config}-{player[:12]}-{harness}-v{version}"
    items, _ = numbered_items(state, stem)
    scores = [score_of_counts(row.counts) for row in items if row.status is WorkStatus.COMPLETED]
    won, drawn, lost = (sum(column) for column in zip((0, 0, 0), *scores, strict=True))
    equal = build_sample((Tally(1, config.players - 1, won, lost, drawn),), ())
    missing = max(MIN_GAMES, total_games(test.tally)) - equal.count
    return Calibration(equal, max(missing, 0), stem, tuple(items))


def next_calibration_evaluations(state: State, test: Gauntlet, calibration: Calibration) -> list[AddWork]:
    """Return the next evaluation work items to queue for a calibration."""
    player = test.spec.opponent
    unfinished = [item for item in calibration.rows if item.finished_at_ms == 0]
    _, names = numbered_items(state, calibration.stem, IN_FLIGHT - len(unfinished))
    return next_evaluations(state, Pairing(test.spec.config, player, player, calibration.missing), names, unfinished)


def _failure_reason(item: Work) -> str:
    """Explain why an evaluation produced no result. Return "" if it has a result or has not finished."""
    if item.status in (WorkStatus.FAILED, WorkStatus.CANCELLED):
        return f"{item.work} is {item.status}: {item.reason or 'no reason was given'}"
    if item.status is not WorkStatus.COMPLETED or any(score_of_counts(item.counts)):
        return ""
    reported_counts = ", ".join(f"{number} {name}" for name, number in item.counts.items()) or "nothing"
    return f"{item.work} reported {reported_counts}; expected the counts `wins` and `losses`, or `wins` and `games`"
