"""Commands for work items."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.commands.origins import RowOrigin
from statemachine.feature_levels import (
    BASE_LEVEL,
    CHAINED_WORK,
    CLEARED_FAILURES,
    COMMAND_RUNS,
    DEFAULT_TIME_LIMITS,
    FIXED_CODE_VERSIONS,
    LARGE_TRAINING_WINDOWS,
    ORIGINS,
    REASON_CODES,
)
from statemachine.quantities import SHORT_DURATION
from statemachine.types import (
    HEX_OR_NOTHING,
    NAME,
    Id,
    Input,
    Natural,
    Needs,
    Params,
    Priority,
    ReasonCode,
    Ref,
    Scope,
    Short,
    Take,
    WorkId,
)
from statemachine.versioned_structs import NarrowerBelowLevel, SinceLevel

CodeVersion = Annotated[str, Meta(pattern=HEX_OR_NOTHING)]


class AddWork(BaseCommand, frozen=True, tag="work.add"):
    """Queue a work item under a client-chosen ID. Submitting the same item again does not queue a duplicate."""

    required_level = BASE_LEVEL
    required_scope = Scope.SUBMIT

    work: WorkId
    work_type: Ref
    config: Annotated[str, Meta(max_length=64)] = ""
    priority: Priority = 50
    template: Annotated[str, Meta(max_length=64)] = ""
    #: The values of the template's parameters.
    params: Params = {}
    inputs: Annotated[tuple[Input, ...], Meta(max_length=1024)] = ()
    #: The IDs of the work items that must complete first.
    depends_on: Annotated[tuple[Id, ...], Meta(max_length=64)] = ()
    #: Resource requirements. Default: those of the template, or one CPU slot if the template has none.
    needs: Needs | None = None
    #: Number of failed attempts after which the item fails permanently.
    max_attempts: Annotated[int, Meta(ge=1, le=100)] = 3
    #: Maximum run time of a job. If 0, the timeout configured for the work type applies.
    timeout_ms: Annotated[Natural, SHORT_DURATION] = 0
    #: Maximum time that the item may wait before it expires. If 0, it never expires.
    ttl_ms: Annotated[Natural, SHORT_DURATION] = 0
    #: A deduplication key. At most one unfinished item can have this key at a time.
    unique: Annotated[str, Meta(max_length=128)] = ""
    #: The gauntlet for which the item plays games, if any.
    gauntlet: Annotated[str, Meta(max_length=128)] = ""
    #: The wall-clock time at which a node received the request.
    at_ms: Natural = 0
    #: The code version that every job of the item runs. The cluster sets it when it queues a user's item of a project.
    version: Annotated[CodeVersion, SinceLevel(FIXED_CODE_VERSIONS)] = ""

    @property
    def asks_for_gang(self) -> bool:
        """Whether the item runs on several nodes."""
        return self.needs is not None and self.needs.nodes > 1

    @property
    def model(self) -> str:
        """The digest of the model that the item plays with or trains from, or an empty string."""
        for file in self.inputs:
            if file.name in ("model", "init"):
                return file.digest
        return ""


class AddWork2(AddWork, frozen=True, tag="work.add.2"):
    """Version 2 of AddWork: outputs of the item's dependencies become its inputs when the dependencies complete."""

    required_level = CHAINED_WORK
    required_scope = Scope.SUBMIT

    takes: Annotated[tuple[Take, ...], Meta(max_length=32)] = ()


class AddWork3(AddWork, frozen=True, tag="work.add.3"):
    """Version 3 of AddWork: the item also reads a training window, which may have more files than fit in a command."""

    required_level = LARGE_TRAINING_WINDOWS
    required_scope = Scope.ADMIN

    #: The item reads the config's newest available files that together contain this many games.
    window_games: Annotated[int, Meta(ge=1)] = 1


class AddWork4(AddWork2, frozen=True, tag="work.add.4"):
    """The final version of AddWork, with all optional fields.

    Declare a new field with `SinceLevel` and a default. The command requires that level only if the field is set.
    """

    required_level = ORIGINS
    required_scope = Scope.SUBMIT

    #: The size of the training window, as in `AddWork3`. If 0, the item reads no window. Requires the scope `admin`.
    window_games: Natural = 0
    #: Only a controller sets the origin. The node that receives a request wraps the command in `AttributedCommand`.
    origin: RowOrigin | None = None


#: Shorter than a WorkId, because the name of the item's template is derived from it.
CommandId = Annotated[str, Meta(min_length=1, max_length=56, pattern=NAME)]
Argv = Annotated[tuple[Annotated[str, Meta(max_length=65_536)], ...], Meta(min_length=1, max_length=4096)]
#: The time limit of a user's command that has none of its own.
DEFAULT_COMMAND_TIMEOUT_MS = 7 * 86_400_000
CommandTimeout = Annotated[
    int, Meta(ge=0, le=2**48), NarrowerBelowLevel(DEFAULT_TIME_LIMITS, Annotated[int, Meta(ge=1, le=2**48)])
]


class RunCommand(BaseCommand, frozen=True, tag="work.run"):
    """Queue a work item that runs one command line at most once. Repeating the request does not queue a duplicate."""

    required_level = COMMAND_RUNS
    required_scope = Scope.ADMIN

    work: CommandId
    #: The program and its arguments. They contain no placeholders and are not interpreted by a shell.
    argv: Argv
    #: Maximum run time of the command. If 0, the default of commands applies.
    timeout_ms: CommandTimeout
    #: Additional environment variables.
    env: Params = {}
    #: The project in whose selected code version the command runs, if any.
    project: Short = ""
    needs: Needs = Needs()
    priority: Priority = 50
    #: The wall-clock time at which a node received the request.
    at_ms: Natural = 0


class ClaimWork(BaseCommand, frozen=True, tag="work.claim"):
    """Assign up to `limit` of the highest-ranked pending items to an external worker."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    claim: Id
    peer: Id
    work_types: Annotated[tuple[Ref, ...], Meta(max_length=32)] = ()
    configs: Annotated[tuple[Ref, ...], Meta(max_length=64)] = ()
    limit: Annotated[int, Meta(ge=1, le=256)] = 1


class PlaceWork(BaseCommand, frozen=True, tag="work.place"):
    """Assign a pending item to a node, whose agent will run it."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    work: Ref
    peer: Ref
    incarnation: Natural
    gpus: Annotated[tuple[Id, ...], Meta(max_length=16)] = ()
    reason: Short = ""


class CancelWork(BaseCommand, frozen=True, tag="work.cancel"):
    """Cancel a work item. Its running job is asked to stop, and further reports from that job are rejected."""

    required_level = BASE_LEVEL
    required_scope = Scope.SUBMIT

    work: Ref
    reason: Short = ""


class CancelWork2(CancelWork, frozen=True, tag="work.cancel.2"):
    """Version 2 of CancelWork, with which a controller stores a code for its reason."""

    required_level = REASON_CODES
    required_scope = Scope.ADMIN

    code: ReasonCode = ReasonCode.OTHER


class DismissFailures(BaseCommand, frozen=True, tag="work.dismiss"):
    """Stop failed items from raising an alert: one item, or all items that match the other fields."""

    required_level = CLEARED_FAILURES
    required_scope = Scope.SUBMIT

    work: Annotated[str, Meta(max_length=128)] = ""
    #: None selects every config, and an empty string selects the items without a config.
    config: Annotated[str, Meta(max_length=64)] | None = None
    #: If empty, every work type is selected.
    work_type: Annotated[str, Meta(max_length=128)] = ""
    reason: Short = ""


class RetryWork(BaseCommand, frozen=True, tag="work.retry"):
    """Requeue an item that has failed, was cancelled, has expired or has lost its result, and reset its attempts."""

    required_level = BASE_LEVEL
    required_scope = Scope.SUBMIT

    work: Ref
    reason: Short = ""
    #: Whether the item runs the selected code version from now on, instead of the version with which it was queued.
    current_code: Annotated[bool, SinceLevel(FIXED_CODE_VERSIONS)] = False
