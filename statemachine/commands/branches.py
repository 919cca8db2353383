"""Commands for branches: training experiments that fork a game config and are compared with it."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.commands.plans import StartPlan
from statemachine.feature_levels import BRANCH_VERDICTS, EXPERIMENT_BRANCHES
from statemachine.types import HEX_OR_NOTHING, NamePart, Natural, Ref, Scope, Short, Text, Value
from statemachine.versioned_structs import SinceLevel


class BranchSpec(Value, frozen=True):
    """The specification of one run of a training experiment."""

    #: The branch's own config name.
    branch: NamePart
    #: The config that the branch is forked from. The branch inherits its settings, except for `changes`.
    parent: NamePart
    #: The name shared by all runs of one experiment, including its control runs.
    group: NamePart
    #: Overridden settings: the path of a config field mapped to its JSON value.
    changes: Annotated[dict[Short, Text], Meta(max_length=64)] = {}
    #: The code version that the branch's jobs run. If empty, they run the project's selected version.
    version: Annotated[str, Meta(pattern=HEX_OR_NOTHING)] = ""
    #: The machine time after which the branch completes. If 0, it runs until an operator stops it.
    machine_ms: Natural = 0
    #: Whether the branch creates its own initial model instead of starting from its parent's champion.
    anew: bool = False
    #: Whether this is a control run, which changes no settings and serves as the baseline for its group.
    control: bool = False
    #: Whether the branch trains on the games of its whole group.
    shares_games: bool = False


class StartBranches(BaseCommand, frozen=True, tag="branch.start"):
    """Atomically start experiment branches, which run in parallel with their parent config."""

    required_level = EXPERIMENT_BRANCHES
    required_scope = Scope.ADMIN

    branches: Annotated[tuple[BranchSpec, ...], Meta(min_length=1, max_length=64)]
    #: The parent's present value of each field that the branches change, as it is displayed.
    parent_values: Annotated[dict[Short, Text], Meta(max_length=65), SinceLevel(BRANCH_VERDICTS)] = {}


class EndBranch(BaseCommand, frozen=True, tag="branch.end"):
    """Mark a branch as completed, cancelled or failed, and cancel its unfinished work. Its models and games remain."""

    required_level = EXPERIMENT_BRANCHES
    required_scope = Scope.ADMIN

    branch: Ref
    status: Short
    reason: Annotated[str, Meta(min_length=1, max_length=256)]


class CompareBranch(BaseCommand, frozen=True, tag="branch.compare"):
    """Make the comparison of a finished branch final, and start the test that decides it."""

    required_level = BRANCH_VERDICTS
    required_scope = Scope.ADMIN

    branch: Ref
    #: None unless the branch and its rival are single runs with different champions.
    test: StartPlan | None = None


class TakeOverBranch(BaseCommand, frozen=True, tag="branch.take-over"):
    """Make a branch's parent config adopt the branch's settings, code version, champion and games."""

    required_level = EXPERIMENT_BRANCHES
    required_scope = Scope.ADMIN

    branch: Ref
    reason: Annotated[str, Meta(min_length=1, max_length=256)]
    by: Short = ""


class TakeBackBranch(BaseCommand, frozen=True, tag="branch.take-back"):
    """Undo `TakeOverBranch`."""

    required_level = EXPERIMENT_BRANCHES
    required_scope = Scope.ADMIN

    branch: Ref
    reason: Annotated[str, Meta(min_length=1, max_length=256)]
    by: Short = ""
