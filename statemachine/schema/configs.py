"""Row types for the decisions about a config apart from its setting: pauses, limits, overrides and sizes."""

from __future__ import annotations

from msgspec import Struct

from statemachine.commands.configs import LimitKind
from statemachine.types import Sizes


class PauseLimit(Struct, frozen=True, gc=False):
    """A limit at which a config pauses itself, in generations, milliseconds, or cents per hour times milliseconds."""

    kind: LimitKind
    amount: int
    #: The config's total in the same unit when the limit was set.
    start: int


class ConfigControl(Struct, frozen=True, gc=False):
    """A config's pause and limits, which are kept outside its setting so that updates of a project leave them alone."""

    config: str
    paused: bool = False
    #: Why, when and by whom the config was paused. `by` is empty if a limit paused it.
    reason: str = ""
    by: str = ""
    paused_at_ms: int = 0
    #: When the config was last resumed, or 0.
    resumed_at_ms: int = 0
    limits: tuple[PauseLimit, ...] = ()
    #: The time for which neither the config nor the cluster was paused, up to `active_since_ms`.
    active_ms: int = 0
    #: When the current period without a pause began. None during a pause.
    active_since_ms: int | None = None
    #: The values that users have set individually, as JSON by field path. They take precedence over the project's.
    overrides: dict[str, str] = {}
    #: The latest version of the setting that is known to differ from the project's only by `overrides`, or 0.
    tracked_version: int = 0


class ConfigSizes(Struct, frozen=True, gc=False):
    """The current values of a config's automatic sizes."""

    config: str
    sizes: Sizes
    at_ms: int
    #: The value that a field had before a user fixed its size, by field path. Setting the size to `auto` restores it.
    initial_values: dict[str, int] = {}
