"""Judges whether a model has lost a match by enough to count as a collapse of training.

Healthy models differ by tens of Elo, and the champion is the luckiest of them. A long match therefore makes an ordinary
loss significant, and a short match often makes it look large. A collapse must be large beyond the error of the match.
"""

from __future__ import annotations

from enum import Enum, auto

from statemachine.evaluation.samples import ScoreSample

COLLAPSE_ELO = 100
#: A lost match continues up to this many games while its loss may be large. That suffices to confirm a loss of 200 Elo.
MAX_CONFIRMATION_GAMES = 300
#: If the game limit is too low to bound the size of a loss, a significant loss of this measured size is large.
SHORT_MATCH_COLLAPSE_ELO = 250


class LossSize(Enum):
    #: The model has won, or its measured loss is below `COLLAPSE_ELO`.
    SMALL = auto()
    UNCERTAIN = auto()
    LARGE = auto()


def judge_loss_size(sample: ScoreSample, *, can_play_on: bool) -> LossSize:
    if sample.count and sample.mean > sample.expected_score(-COLLAPSE_ELO):
        return LossSize.SMALL
    if sample.is_clearly_below(-COLLAPSE_ELO):
        return LossSize.LARGE
    is_lopsided = sample.mean <= sample.expected_score(-SHORT_MATCH_COLLAPSE_ELO) and sample.is_clearly_below(0)
    return LossSize.LARGE if is_lopsided and not can_play_on else LossSize.UNCERTAIN
