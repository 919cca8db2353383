"""Commands that pause, resume, limit, change and resize a game config."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import CONFIG_CONTROLS, INDEPENDENT_STAGES
from statemachine.types import Id, Scope, Short, Sizes, TextEnum

#: The largest amount of a limit. A cost limit of this size still fits a 64-bit integer when it is stored.
MAX_LIMIT = 10**12


class LimitKind(TextEnum):
    """The quantity that a limit of a config counts."""

    #: New models of the config, whether they are promoted or not.
    GENERATIONS = "generations"
    #: Time during which neither the config nor the cluster is paused.
    DURATION = "duration"
    #: The cost of the pipeline jobs of the config and its branches.
    COST = "cost"


class NewLimit(Struct, frozen=True, forbid_unknown_fields=True):
    """A limit that counts from now, in generations, milliseconds or cents. An amount of 0 removes the limit."""

    kind: LimitKind
    amount: Annotated[int, Meta(ge=0, le=MAX_LIMIT)]


NewLimits = Annotated[tuple[NewLimit, ...], Meta(max_length=len(LimitKind))]


class PauseConfig(BaseCommand, frozen=True, tag="config.pause"):
    """Pause the pipeline of a config and of its branches. Running jobs finish, and queued items wait."""

    required_level = CONFIG_CONTROLS
    required_scope = Scope.ADMIN

    config: Id
    reason: Short = ""
    by: Short = ""


class ResumeConfig(BaseCommand, frozen=True, tag="config.resume"):
    """Resume a config. The limits that it has reached are removed, and then `limits` are set."""

    required_level = CONFIG_CONTROLS
    required_scope = Scope.ADMIN

    config: Id
    limits: NewLimits = ()
    by: Short = ""


class PauseConfigAtLimit(BaseCommand, frozen=True, tag="config.pause_at_limit"):
    """Pause a running config because of a limit. The command is refused unless the config has reached that limit."""

    required_level = CONFIG_CONTROLS
    required_scope = Scope.ADMIN

    config: Id
    limit: LimitKind


class ChangeConfig(BaseCommand, frozen=True, tag="config.change"):
    """Atomically write a config's setting, if it has the expected version, and set its limits."""

    required_level = CONFIG_CONTROLS
    required_scope = Scope.ADMIN

    config: Id
    #: The JSON text of the setting, or empty to leave the setting unchanged.
    value: Annotated[str, Meta(max_length=65536)] = ""
    #: Use -1 to accept any current version.
    expected_version: int = -1
    #: If given, the new value differs from the project's only by these values, which are JSON by field path.
    overrides: Annotated[dict[str, str], Meta(max_length=1024)] | None = None
    limits: NewLimits = ()
    by: Short = ""


class ResizeConfig(BaseCommand, frozen=True, tag="config.resize"):
    """Store the sizes of a config or branch. They apply to its automatic sizes, and leave its setting unchanged."""

    required_level = INDEPENDENT_STAGES
    required_scope = Scope.ADMIN

    config: Id
    sizes: Sizes
