"""Row types for the history of champions."""

from __future__ import annotations

from msgspec import Struct

from statemachine.schema.figures import Spent
from statemachine.types import TextEnum


class PeriodCause(TextEnum):
    """How a model became champion."""

    #: The config had no champion yet.
    INITIAL = "initial"
    #: The model won its gating test.
    GATING = "gating"
    #: The config promotes every model without a gating test.
    UNGATED = "ungated"
    #: An operator promoted the model, or registered it as the champion of a previous cluster.
    OPERATOR = "operator"
    #: An operator or the regression check restored a former champion.
    ROLLBACK = "rollback"
    #: The config took over the champion of a branch.
    BRANCH_PROMOTION = "branch_promotion"
    #: The take-over of a branch was undone.
    BRANCH_ROLLBACK = "branch_rollback"
    #: A branch continued from the model of another config.
    INHERITED = "inherited"
    #: The period began below feature level 5, and the remaining records do not show how.
    UNKNOWN = "unknown"


#: The causes that restore an earlier champion.
ROLLBACK_CAUSES = frozenset({PeriodCause.ROLLBACK, PeriodCause.BRANCH_ROLLBACK})
#: The cause of a promotion, by the kind of its evidence.
PROMOTION_CAUSES = {
    "initial": PeriodCause.INITIAL,
    "gauntlet": PeriodCause.GATING,
    "ungated": PeriodCause.UNGATED,
    "operator": PeriodCause.OPERATOR,
}


class ChampionPeriod(Struct, frozen=True, gc=False):
    """A period in which one model was a config's champion. It lasts until the config's next period starts."""

    config: str
    #: The position of the period in the config's history, counted from 1.
    number: int
    #: The digest of the champion. Empty if a branch restarted without a champion.
    model: str
    #: The model's number when the period started. A model is renumbered when it moves between a branch and its parent.
    generation: int
    started_at_ms: int
    cause: PeriodCause
    reason: str = ""
    #: The config's spending when the period started, or None if it is not known.
    spent: Spent | None = None
    #: Whether the period was derived from other rows, so that periods before and after it may be missing.
    is_inferred: bool = False
    #: False if the period started at an unknown time before `started_at_ms`.
    is_start_exact: bool = True


def champion_period_key(config: str, number: int) -> str:
    """Return the key of a row in the table `champion_periods`."""
    return f"{config} {number}"
