"""The tables of `ringrift.toml` as typed structs, from which the parser, the JSON Schema and the reference derive.

To add a key, add a field with a `#:` comment, which becomes its description:

    a top-level key or table        `ProjectFile`
    a key of [build]                `BuildCommands`
    a key of a stage                `StageTomlOptions`, or `Template` if nodes need it to run a job
    a key of an output rule         `OutputRule`
    a key of [loop.*]               the struct of that part of `GameConfig`
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from executors.text.decoder_errors import add_map_key_to_error
from ringrift_cluster.protocol.decoding import describe_error
from ringrift_cluster.protocol.unit_fields import parse_units
from statemachine.settings.templates import Template
from statemachine.types import NAME

#: Values that a program receives as text.
Values = dict[str, str | int | float | bool]

#: The descriptions of the stages with a fixed role. A table with any other name is an additional stage.
STAGE_DESCRIPTIONS = {
    "initial": "The stage that creates the first model. Required for training.",
    "selfplay": "The stage that plays the games from which training learns. Required for training.",
    "training": "The stage that trains a candidate model on recent games. Required for training.",
    "evaluation": "The stage that plays a match between two players. Required, and may be the only stage.",
    "show": "The stage that prints one recorded game, for `games show` and the dashboard.",
    "play": "The stage that lets users play against a model.",
}
OTHER_STAGE_DESCRIPTION = (
    "An additional stage. These stages run in file order between self-play and training, unless they set `after`."
)


class BuildCommands(Struct, frozen=True, forbid_unknown_fields=True):
    """The packages that each machine installs, and the commands that it runs, before a code version's first job."""

    #: A shell script, or a list of shell commands that each start in the project directory. The build stops at the
    #: first command that fails. Variables and an activated environment carry over to later commands.
    run: str | tuple[str, ...] = ()
    #: The file that lists the project's Python packages: a requirements file, `pyproject.toml`, `uv.lock`,
    #: `poetry.lock` or `pylock.toml`. Each machine installs them once, and all code versions share them.
    packages: str = ""
    #: Path of the interpreter that the build creates, relative to the project directory. Default: that of the virtual
    #: environment that `run` creates with venv, virtualenv or uv. Not allowed with `packages`.
    python: str = ""
    #: Commands, written like `run`, that build the engine with the model `{model}`. Each machine runs them once per
    #: code version and model, in a copy of the directory that `run` built. Stages receive that copy as `{tree_model}`,
    #: `{tree_a}` or `{tree_b}`.
    model: str | tuple[str, ...] = ()


class StageTomlOptions(Struct, frozen=True):
    """The keys of a stage's table that `projects add` reads. The other keys are those of a job template."""

    #: The stage's command: a command line, which is split into arguments at unquoted spaces, or a list of arguments.
    #: Placeholders such as `{out}` are replaced for each job. A stage sets either `run` or `template`.
    run: str | tuple[str, ...] = ""
    #: If true, `run` is a Bash script, which may use `&&`, pipes, redirection and variables. The value of a placeholder
    #: is never interpreted by the shell.
    shell: bool = False
    #: Makes an additional stage run after `training`, or after another such stage, instead of before training. The last
    #: of these stages produces the model.
    after: str = ""
    #: The name of a built-in job template to run instead of a command.
    template: str = ""
    #: The built-in job template that replaces `template` if the project is registered without GPUs.
    template_on_cpu: str = ""
    #: Parameters of the stage's work items. The command reads the parameter NAME as `{NAME}`.
    params: Values = {}
    #: Parameters that override `params` if the project is registered without GPUs.
    cpu: Values = {}
    #: Parameters that override `params` in the trial run of `projects add`.
    trial: Values = {}
    #: Environment variables of the command. The values may contain placeholders.
    env: Values = {}
    #: Default values for parameters that a work item does not set.
    defaults: Values = {}


class ProjectFile(Struct, frozen=True):
    """The top-level keys of `ringrift.toml`. Every other table is a stage."""

    #: The configs to train, such as `othello`. A suffix such as `_3p` sets the number of players; the default
    #: is 2. A registered config without such a suffix keeps its number of players.
    configs: tuple[Annotated[str, Meta(pattern=NAME, max_length=32)], ...] = ()
    #: Files whose presence identifies a checkout of a built-in project. Other projects do not need this key.
    files: tuple[str, ...] = ()
    #: Settings of the training loop, which become fields of the cluster setting config/KEY.
    loop: dict[str, dict[str, Any]] = {}
    #: Tables that replace those of `loop` if the project is registered without GPUs.
    loop_on_cpu: dict[str, dict[str, Any]] = {}
    #: The commands that each machine runs once per code version, for example to create a Python environment.
    build: BuildCommands = BuildCommands()


#: The job template fields that a stage's table passes on unchanged. `projects add` sets `argv`, `tree` and `project`.
TEMPLATE_KEYS = tuple(
    name
    for name in Template.__struct_fields__
    if name not in ("argv", "tree", "project", *StageTomlOptions.__struct_fields__)
)
STAGE_KEYS = (*StageTomlOptions.__struct_fields__, *TEMPLATE_KEYS)


def stringify_values(values: Values) -> dict[str, str]:
    """Return the values as a program receives them. Booleans are spelled as in TOML."""
    return {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in values.items()}


def convert_toml_table_to_struct[T](table: Mapping[str, Any], kind: type[T], name: str) -> T:
    """Convert the TOML table `name` to `kind`. Raises ValueError with the path of the invalid key."""

    def convert(data: Any) -> T:
        return msgspec.convert(data, kind, str_keys=True)

    table = parse_units(table, kind, name)
    try:
        return convert(table)
    except msgspec.ValidationError as error:
        raise ValueError(add_map_key_to_error(describe_error(error, kind, root=name), error, table, convert)) from error
