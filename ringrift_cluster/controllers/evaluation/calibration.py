"""Calibration: a player meets itself where a test's results do not say which seats they were won from.

A program that counts wins alone may give its first player the better seat in every game, and an equal candidate would
pass. What the opponent takes from itself is what an equal one takes. Programs whose template says `seats_a`, and those
that report groups of games with all seat rotations, need no calibration.
"""

from __future__ import annotations

from msgspec import Struct

from ringrift_cluster.controllers.evaluation.pairings import Pairing, next_evaluations
from ringrift_cluster.controllers.work_items import numbered
from statemachine.commands.work import AddWork
from statemachine.evaluation.samples import Sample, sample_of
from statemachine.evaluation.validations import CALIBRATION_PREFIX
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import games_of, score_of_counts
from statemachine.types import Tally

#: games of a player against itself before a test may end; later it has as many as the test
LEAST_GAMES = 192
#: evaluations of a player against itself in the queue or running at a time
IN_FLIGHT = 2


class Calibration(Struct, frozen=True):
    """What a player took from itself, and the evaluations that this is read from."""

    equal: Sample
    #: games that it lacks; the test waits for them
    missing: int
    stem: str
    rows: tuple[Work, ...]

    @property
    def failures(self) -> list[str]:
        """Why evaluations brought no result."""
        return [why for row in self.rows if (why := _failure(row))]


def read(state: State, config: GameConfig, test: Gauntlet) -> Calibration | None:
    """The calibration of a test; None where it needs none."""
    name = config.gate.stage.template
    template = state.template(name)
    is_known = state.cluster.feature_level < 3 or template is None or template.seats_a is not None
    in_groups = len(test.histogram) > 3
    if is_known or in_groups or not test.tally:
        return None
    # A changed template may seat its players otherwise.
    version = row.version if (row := state.settings.get(f"template/{name}")) else 0
    player, _, harness = test.spec.opponent.partition("@")
    stem = f"{CALIBRATION_PREFIX}{test.spec.config}-{player[:12]}-{harness}-v{version}"
    rows, _ = numbered(state, stem)
    scores = [score_of_counts(row.counts) for row in rows if row.status is WorkStatus.COMPLETED]
    won, drawn, lost = (sum(column) for column in zip((0, 0, 0), *scores, strict=True))
    equal = sample_of((Tally(1, config.players - 1, won, lost, drawn),), ())
    missing = max(LEAST_GAMES, games_of(test.tally)) - equal.count
    return Calibration(equal, max(missing, 0), stem, tuple(rows))


def next_games(state: State, test: Gauntlet, found: Calibration) -> list[AddWork]:
    """The evaluations to queue next for a calibration."""
    player = test.spec.opponent
    open_ = [row for row in found.rows if row.finished_at_ms == 0]
    _, names = numbered(state, found.stem, IN_FLIGHT - len(open_))
    return next_evaluations(state, Pairing(test.spec.config, player, player, found.missing), names, open_)


def _failure(row: Work) -> str:
    """Why an evaluation brought no result; empty when it did, or is open."""
    if row.status in (WorkStatus.FAILED, WorkStatus.CANCELLED):
        return f"{row.work} is {row.status}: {row.reason or 'no reason was given'}"
    if row.status is not WorkStatus.COMPLETED or any(score_of_counts(row.counts)):
        return ""
    counted = ", ".join(f"{number} {name}" for name, number in row.counts.items()) or "nothing"
    return f"{row.work} counted {counted}; it needs `wins` and `losses`, or `wins` and `games`"
