"""Measures seat bias by playing the opponent of a gating match against itself.

An evaluation program that reports only win counts may give its first player the better seat in every game, so a
candidate of equal strength would pass. The opponent's score against itself is the score to expect from such a
candidate. Calibration is not needed if the job template sets `seats_a`, or if the program reports groups of games that
cover all seat rotations.
"""

from __future__ import annotations

import hashlib

import msgspec
from msgspec import Struct

from ringrift_cluster.controllers.evaluation.pairings import Pairing, build_check_items
from ringrift_cluster.controllers.work_items import ItemSeries, list_numbered_items_and_next_names
from statemachine import generated_ids
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games, wins_draws_losses_from_counts
from statemachine.types import Tally

#: Minimum number of calibration games before a gating match can conclude. A longer match needs as many calibration
#: games as it has played itself.
MIN_GAMES = 192
#: Maximum number of calibration work items that are pending or running concurrently.
MAX_ITEMS_IN_FLIGHT = 2


class Calibration(Struct, frozen=True):
    """A player's results against itself, and the evaluation work items that produced them."""

    self_play_sample: ScoreSample
    series: ItemSeries
    #: The games that must still be played before the gating match can continue.
    pairing: Pairing
    items: tuple[Work, ...]

    @property
    def error_messages(self) -> list[str]:
        """The error messages of the calibration work items that produced no result."""
        explanations = map(_explain_missing_result, self.items)
        return [explanation for explanation in explanations if explanation]


def compute_seat_calibration(state: State, config: GameConfig, test: Gauntlet) -> Calibration | None:
    """Return the calibration of a gating match, or None if the match does not need calibration."""
    config = apply_conditions_of_test(state, config, test.spec.gauntlet)
    template = state.template(config.gate.stage.template)
    if template is None or template.seats_a is not None:
        return None
    reports_groups = len(test.histogram) > 3
    if reports_groups or not test.tally:
        return None

    player, _, harness = test.spec.opponent.partition("@")
    conditions = _identify_conditions(state, config, test)
    series = ItemSeries(generated_ids.build_calibration_stem(test.spec.config, player, harness, conditions))
    items, _ = list_numbered_items_and_next_names(state, series)
    wins = draws = losses = 0
    for item in items:
        if item.status is WorkStatus.COMPLETED:
            item_wins, item_draws, item_losses = wins_draws_losses_from_counts(item.counts)
            wins += item_wins
            draws += item_draws
            losses += item_losses
    sample = build_sample((Tally(1, config.players - 1, wins, losses, draws),), ())
    required_games = max(MIN_GAMES, total_games(test.tally))
    opponent, missing_games = test.spec.opponent, max(required_games - sample.count, 0)
    pairing = Pairing(test.spec.config, opponent, opponent, missing_games, conditions_of=test.spec.gauntlet)
    return Calibration(sample, series, pairing, tuple(items))


def _identify_conditions(state: State, config: GameConfig, test: Gauntlet) -> str:
    """Return the part of a calibration's name that changes with the conditions, which may affect the seat bias."""
    if test.conditions:
        return hashlib.sha256(msgspec.json.encode(test.conditions, order="sorted")).hexdigest()[:8]
    setting = state.settings.get(f"template/{config.gate.stage.template}")
    return f"v{setting.version if setting else 0}"


def build_calibration_evaluations(state: State, calibration: Calibration) -> list[AddWork]:
    """Return the next evaluation work items to queue for a calibration."""
    unfinished = [item for item in calibration.items if item.finished_at_ms == 0]
    _, names = list_numbered_items_and_next_names(state, calibration.series, MAX_ITEMS_IN_FLIGHT - len(unfinished))
    return build_check_items(state, calibration.pairing, Purpose.CALIBRATION, names, unfinished)


def _explain_missing_result(item: Work) -> str:
    """Explain why an evaluation produced no result. Return "" if it has a result or has not finished."""
    if item.status in (WorkStatus.FAILED, WorkStatus.CANCELLED):
        return f"{item.work} is {item.status}: {item.reason or 'no reason was given'}"
    if item.status is not WorkStatus.COMPLETED or any(wins_draws_losses_from_counts(item.counts)):
        return ""
    reported_counts = ", ".join(f"{number} {name}" for name, number in item.counts.items()) or "nothing"
    return f"{item.work} reported {reported_counts}; expected the counts `wins` and `losses`, or `wins` and `games`"
