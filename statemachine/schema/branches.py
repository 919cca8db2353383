"""Row types for branches: training experiments that fork a game config and are compared with it."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.branches import BranchSpec
from statemachine.commands.growth import GrowthStep
from statemachine.feature_levels import BRANCH_VERDICTS, NETWORK_GROWTH, OUTSIDE_CHANGES
from statemachine.schema.figures import Spent
from statemachine.schema.models import Model
from statemachine.types import TextEnum
from statemachine.versioned_structs import SinceLevel

#: The name under which the code version is listed among the fields of a config.
VERSION = "version"


class BranchStatus(TextEnum):
    #: The branch is running self-play and training.
    RUNNING = "running"
    #: The branch has exhausted its machine time budget.
    COMPLETED = "completed"
    #: An operator stopped the branch.
    CANCELLED = "cancelled"
    #: The branch's jobs failed too often.
    FAILED = "failed"
    #: The parent config has adopted the branch's settings, champion and games.
    TAKEN_OVER = "taken over"


class TakeoverUndoRecord(Struct, frozen=True, gc=False):
    """The values that were replaced when a parent adopted a branch, saved so that the takeover can be undone."""

    at_ms: int
    #: The parent's previous champion, and the model that replaced it (empty if the champion did not change).
    before: str
    champion: str
    #: For each changed setting, its previous value and its version after the takeover.
    settings: dict[str, tuple[str, int]]
    #: The branch's status before the takeover.
    status: BranchStatus
    #: The champion's record as it was in the branch, or None if the branch did not produce that model.
    model: Model | None = None


class FinalComparison(Struct, frozen=True, gc=False):
    """The comparison of a finished branch with its parent or its control run."""

    #: The parent's spending when the comparison was made. None while the comparison is due.
    parent_spent: Spent | None = None
    #: The ID of the test between the compared champions, or empty if there is none.
    test: str = ""


class OutsideChange(Struct, frozen=True, gc=False):
    """The changes that users have made to one field or champion while an experiment was undecided."""

    #: The latest values, oldest first. A value is empty if the field was removed, or if it names a template.
    values: tuple[str, ...] = ()
    #: Whether a change has reached only one side, so that the experiment gets no verdict.
    is_decisive: bool = False


class Branch(Struct, frozen=True, gc=False):
    """One run of a training experiment, keyed by its config name."""

    spec: BranchSpec
    status: BranchStatus
    seq: int
    #: The latest start time. A branch restarts when it copies another branch or its takeover is undone.
    started_at_ms: int
    #: The parent's spending when the branch started. The branch's own spending is added to this.
    start: Spent
    #: The model that the branch uses until it has its own champion. Empty if there is none.
    model: str = ""
    #: The branch's models with a higher number than this were produced after it restarted from `model`.
    since: int = 0
    finished_at_ms: int = 0
    reason: str = ""
    taken_over: TakeoverUndoRecord | None = None
    #: Set if the branch is an attempt to grow its parent's network. Such a branch trains on its parent's games.
    growth: Annotated[GrowthStep | UnsetType, SinceLevel(NETWORK_GROWTH)] = UNSET
    #: The parent's value of each changed field when the branch started.
    parent_values: Annotated[dict[str, str] | UnsetType, SinceLevel(BRANCH_VERDICTS)] = UNSET
    #: Set when an experiment's run finishes. Growth attempts and populations have tests of their own.
    comparison: Annotated[FinalComparison | UnsetType, SinceLevel(BRANCH_VERDICTS)] = UNSET
    #: By field path, `VERSION`, template or champion.
    outside_changes: Annotated[dict[str, OutsideChange] | UnsetType, SinceLevel(OUTSIDE_CHANGES)] = UNSET

    @property
    def is_spoiled(self) -> bool:
        return any(change.is_decisive for change in (self.outside_changes or {}).values())

    @property
    def branch(self) -> str:
        return self.spec.branch

    @property
    def is_comparison_due(self) -> bool:
        return self.comparison is not UNSET and self.comparison.parent_spent is None
