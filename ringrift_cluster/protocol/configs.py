"""API types for game configs: their parameters, pauses and limits."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Annotated, Any

from msgspec import Meta, Struct

from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post
from statemachine.commands.configs import LimitKind
from statemachine.types import Id, Scope, Short

#: The author of the pause with which `train` ends. `fleet create` resumes such a config.
PAUSED_BY_TRAIN = "train"
#: The name under which each limit is set.
LIMIT_NAMES: Mapping[LimitKind, str] = {
    LimitKind.GENERATIONS: "pause_after_generations",
    LimitKind.DURATION: "pause_after",
    LimitKind.COST: "pause_after_cost",
}

#: New values by parameter name, field path or limit name. Text is parsed according to the type of the field.
Values = Annotated[dict[Short, Any], Meta(max_length=64)]


def normalize_parameter_name(name: str) -> str:
    return name.strip().lower().replace("-", "_")


def match_parameter_paths(name: str, paths: Iterable[str]) -> list[str]:
    """Return the paths that end with the name's last part and contain its other parts in order."""
    *qualifiers, last_name = normalize_parameter_name(name).split(".")
    if qualifiers[:1] == ["evaluation"]:
        qualifiers[0] = "gate"
    matches = []
    for path in paths:
        *parents, last_part = normalize_parameter_name(path).split(".")
        remaining_parts = iter(parents)
        if last_part == last_name and all(qualifier in remaining_parts for qualifier in qualifiers):
            matches.append(path)
    return matches


def prefer_selfplay_parameter(paths: list[str], built_in_paths: Container[str]) -> list[str]:
    """Of a built-in parameter that self-play and the gate share, keep the path of self-play."""
    is_shared = sorted(path.partition(".")[0] for path in paths) == ["gate", "selfplay"]
    if is_shared and all(path in built_in_paths for path in paths):
        return [path for path in paths if path.startswith("selfplay.")]
    return paths


class ConfigLimit(Struct, frozen=True):
    """A limit at which a config pauses itself. Amounts are generations, milliseconds or cents."""

    kind: LimitKind
    amount: int
    #: The amount used since the limit was set. It can exceed `amount`, because running jobs finish.
    used: float
    remaining: float


class ConfigParameter(Struct, frozen=True, kw_only=True):
    """A value of a config that can be set."""

    #: The shortest name that identifies the value.
    name: str
    #: The path of the field in the setting config/KEY.
    path: str
    value: Any
    #: The value as it can be typed, such as `8h`.
    text: str
    #: True for a parameter of a stage's program, and false for a field that the cluster itself reads.
    is_job_parameter: bool = False
    #: Whether the value was set individually, and therefore takes precedence over that of the project.
    is_overridden: bool = False
    #: True for a parameter of the stage `initial` once the first model exists. `value` then applies only to copies of
    #: the config and to branches that start from scratch.
    is_fixed: bool = False
    #: If `is_fixed` is true, the value with which the champion's network was created. Null if that is not recorded.
    first_model_text: str | None = None
    #: The value that new work gets from a schedule instead of `value`. Null if no schedule applies. For
    #: `steps_per_thousand_games`, this is the number of steps for `games_between` new games.
    scheduled_text: str | None = None
    #: The current value of a size that the cluster adjusts, of which `value` is the initial value. Otherwise null.
    automatic_text: str | None = None
    #: For a parameter of a built-in program, its meaning. Otherwise empty.
    meaning: str = ""
    #: For a parameter of a built-in program, a description of the values that it accepts. Otherwise empty.
    allowed_values: str = ""
    #: For a field that the cluster itself reads, its meaning. Otherwise empty.
    field_meaning: str = ""
    #: For a size that the config's programs cannot exceed, the limit and its reason. Otherwise empty.
    limit_text: str = ""
    #: For a size that the cluster adjusts, a few words on why it has its current value. Otherwise empty.
    automatic_reason: str = ""


class NetworkView(Struct, frozen=True):
    """The size of the champion's network, and the progress of its growth."""

    channels: int
    blocks: int
    #: `off`, what the running attempt is doing, or what the next attempt waits for. Empty for an attempt itself.
    growth: str = ""
    #: The branch that is training a larger network. Empty if there is none.
    attempt: str = ""


class HeadView(Struct, frozen=True):
    """The model and the training state from which a config's next training job starts."""

    #: The digest of the model.
    model: str
    #: The short display name of the model, such as `g12`.
    name: str
    #: The digest of the training state. Empty if the job starts without one.
    state: str = ""


class StoredGames(Struct, frozen=True, kw_only=True):
    """The game files of a config of which the cluster has a copy."""

    #: Number of games, including the imported games.
    games: int
    #: Number of imported games, which never expire.
    imported_games: int
    files: int
    size_bytes: int
    #: The limit at which the oldest played games are deleted: `files`, `bytes`, `space`, `setting` or `none`.
    limit: str
    limit_text: str


class ConfigView(Struct, frozen=True, kw_only=True):
    """A config or a running experiment branch. A branch shares the pause and the limits of its parent."""

    config: str
    #: The config that a branch was started from. Empty if the config is not a branch.
    parent: str = ""
    #: The project whose code the config runs. Empty for built-in programs.
    project: str = ""
    #: The version of the setting config/KEY.
    version: int
    #: The field `enabled` of the setting. A pause does not change it.
    enabled: bool
    paused: bool = False
    pause_reason: str = ""
    #: Who paused the config. Empty if it paused itself.
    paused_by: str = ""
    paused_at_ms: int = 0
    limits: list[ConfigLimit] = []
    #: The ISO 4217 code of the currency of a cost limit.
    currency: str = "USD"
    #: Number of running pipeline jobs, including those of branches.
    running_jobs: int = 0
    #: The values that can be set. Omitted from the list of configs.
    parameters: list[ConfigParameter] = []
    #: The values that were set individually, as JSON by field path.
    overrides: dict[str, str] = {}
    #: Whether a project update changes all values except `overrides`. If false, it preserves the whole setting.
    follows_project: bool = False
    #: The cluster clock, in milliseconds.
    clock_ms: int = 0
    #: Null unless the config has growth settings or is a growth attempt.
    network: NetworkView | None = None
    #: The known defects of the config's game.
    warnings: list[str] = []
    #: Null if the config has no model from which training could continue.
    head: HeadView | None = None
    #: Omitted from the list of configs, and from the response to a change.
    stored_games: StoredGames | None = None


class ConfigList(Struct, frozen=True):
    """The configs and their running branches, sorted by name."""

    configs: list[ConfigView]


class ChangedValue(Struct, frozen=True):
    """One value before and after a change, as it can be typed. Null means that there is no value."""

    #: The path of the field, or the name of the limit.
    path: str
    old: str | None
    new: str | None


class ConfigChanged(Struct, frozen=True, kw_only=True):
    """The result of a write to a config."""

    #: The config after the write.
    config: ConfigView
    #: False if the config was already in the requested state.
    changed: bool
    values: list[ChangedValue] = []
    warnings: list[str] = []


class ConfigChange(DeduplicatedWrite[ConfigChanged], frozen=True, kw_only=True):
    """Set parameters, fields or limits of a config by name.

    A name can omit any leading parts of its path. An unknown or ambiguous name is refused with the candidates, and
    nothing changes. Concurrent changes of other values are preserved.
    """

    route = Post(
        "/configs/set",
        Scope.ADMIN,
        "configs",
        example={"config": "connect-four", "values": {"weight": 20, "pause_after": "8h"}},
    )

    config: Id
    values: Values
    #: Whether to let the project overwrite all earlier changes of the config. They remain in effect until the project's
    #: settings are next written. `values` may then be empty.
    clear_overrides: bool = False
    #: If given, the change is refused unless the setting has this version.
    expected_version: Annotated[int, Meta(ge=-1, le=2**53)] = -1
    #: The author of the change, which is recorded with it.
    by: Short = ""


class NewConfig(DeduplicatedWrite[ConfigChanged], frozen=True, kw_only=True):
    """Create a config, as a copy of another or from a complete setting. Its training starts immediately."""

    route = Post(
        "/configs/create",
        Scope.ADMIN,
        "configs",
        example={"config": "connect-four-long", "copy_of": "connect-four", "values": {"window_games": 20_000}},
    )

    config: Id
    #: An existing config whose settings are copied. Its models and games are not.
    copy_of: Short = ""
    #: The complete value of the setting config/KEY.
    setting: dict[str, Any] | None = None
    #: Values that differ from that definition, and limits.
    values: Values = {}
    #: The author of the change, which is recorded with it.
    by: Short = ""


class ConfigPause(DeduplicatedWrite[ConfigChanged], frozen=True, kw_only=True):
    """Pause the training pipeline of a config and of its branches.

    Running jobs finish, and the pipeline's queued items wait. Tests, tournaments and the items of users still run.
    """

    route = Post(
        "/configs/pause",
        Scope.ADMIN,
        "configs",
        client_method="config_pause",
        example={"config": "connect-four", "reason": "the GPUs are needed elsewhere"},
    )

    config: Id
    reason: Short = ""
    #: The author of the change, which is recorded with it.
    by: Short = ""


class ConfigResumption(DeduplicatedWrite[ConfigChanged], frozen=True, kw_only=True):
    """Resume a config, and enable it if it is disabled.

    The limits that the config has reached are removed. Its other limits keep their remaining amounts.
    """

    route = Post(
        "/configs/resume",
        Scope.ADMIN,
        "configs",
        example={"config": "connect-four", "limits": {"pause_after_generations": 10}},
    )

    config: Id
    #: New limits, by name: `pause_after_generations`, `pause_after` or `pause_after_cost`.
    limits: Values = {}
    #: The author of the change, which is recorded with it.
    by: Short = ""
