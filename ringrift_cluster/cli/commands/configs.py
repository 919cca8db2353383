"""The commands `configs list`, `configs get` and `configs set`."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated

import msgspec

from executors.text.suggestions import known_names_hint
from ringrift_cluster.cli.commands.pipeline import show_pipeline_status
from ringrift_cluster.cli.commands.settings import By
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.default_config import OptionalConfig
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config
from ringrift_cluster.cli.core.unknown_names import NO_CONFIGS
from ringrift_cluster.cli.render.configs import (
    format_changed_values,
    format_limit,
    format_limits,
)
from ringrift_cluster.cli.render.overview import build_overview_table
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.configs import (
    LIMIT_NAMES,
    ConfigChanged,
    ConfigView,
    match_parameter_paths,
    prefer_selfplay_parameter,
)
from ringrift_cluster.protocol.overview import ConfigOverview
from statemachine.settings import codec as settings_codec
from statemachine.settings.branches import INITIAL

app = Group(
    help="""Create, change and pause the games that are being trained.

    For example, `configs set othello epochs=5` changes a parameter, and `configs set othello pause_after=8h` makes the
    config pause itself.
    """
)


@app.command("list")
def list_configs(call: CliContext) -> None:
    """List the configs with their champions, activity and limits."""
    rows = call.client.overview().configs
    views = {view.config: view for view in call.client.configs().configs}
    rows = [row for row in rows if row.config in views]
    records = [msgspec.to_builtins(views[row.config]) | msgspec.to_builtins(row) for row in rows]
    call.emit({"configs": records}, lambda _: _format_configs(rows, views))


def _format_configs(rows: Sequence[ConfigOverview], views: Mapping[str, ConfigView]) -> Iterable[Printable]:
    table = build_overview_table(rows)
    cells = ([*row_cells, views[row.config].project] for row, row_cells in zip(rows, table.rows, strict=True))
    yield Table([*table.names, "+project"], cells, empty=NO_CONFIGS)
    limited_views = [view for view in views.values() if view.limits and not view.parent]
    if limited_views:
        yield ""
        yield Table(["config", "limit"], ([view.config, format_limits(view)] for view in limited_views))


@app.command("get")
def print_config_value(
    call: CliContext,
    config: OptionalConfig = "",
    name: Annotated[str, Argument(help="A parameter or a limit, named as for `configs set`.")] = "",
) -> None:
    """Print one value of a config.

    Without NAME, this is the same as `configs show`.
    """
    if not name:
        show_pipeline_status(call, config)
        return
    view = call.client.config(config)
    if name in LIMIT_NAMES.values():
        limit = next((limit for limit in view.limits if LIMIT_NAMES[limit.kind] == name), None)
        call.emit(limit, lambda _: [format_limit(limit, view.currency) if limit else "none"])
        return
    parameters = {parameter.path: parameter for parameter in view.parameters}
    # An entry of a schedule needs its full path, as in `configs set`.
    unscheduled_paths = (path for path in parameters if ".params_by_games." not in path)
    paths = [name] if name in parameters else match_parameter_paths(name, unscheduled_paths)
    paths = prefer_selfplay_parameter(paths, {path for path, entry in parameters.items() if entry.meaning})
    if not paths:
        suggestions = known_names_hint(name, [parameter.name for parameter in view.parameters])
        raise fail(f"{config} has no parameter {name!r}{suggestions}.", EXIT_NOT_FOUND)
    if len(paths) > 1:
        candidates = ", ".join(parameters[path].name for path in paths)
        raise fail(f"{name!r} is ambiguous in {config}; specify one of {candidates}.", EXIT_USAGE)
    entry = parameters[paths[0]]
    text = entry.automatic_text or entry.scheduled_text or entry.first_model_text or entry.text
    if entry.path == "selfplay.stock" and not sys.stdout.isatty():
        text = entry.text  # An automatic stock is described in words, but a script expects a number.
    call.emit(entry, lambda _: [text])


def parse_assignments(assignments: Iterable[str]) -> dict[str, str]:
    """Parse NAME=VALUE arguments, or exit with a usage error."""
    return parse_name_value_pairs(assignments, "the parameter")


@app.command("set")
def set_config_values(
    call: CliContext,
    config: Config,
    values: Annotated[list[str], Argument(help="NAME=VALUE, such as epochs=5. `configs show` lists the names.")],
    expected_version: Annotated[
        int, Option(help="Change the config only if its setting has this version. -1 accepts any version.")
    ] = -1,
    by: By = "cli",
) -> None:
    """Set parameters, fields or limits of a config.

    A name needs only as much of its path as makes it unique, such as `epochs` or `training.timeout_ms`. Work that is
    queued from now on uses the new values, and `projects update` keeps them.

    The limits pause_after_generations=10, pause_after=8h and pause_after_cost=25 count from now. The value `none`
    removes a limit.
    """
    new_values = parse_assignments(values)
    result = call.client.config_set(config, new_values, expected_version=expected_version, by=by)
    call.emit(result, _format_change)


def _format_change(result: ConfigChanged) -> Iterable[Printable]:
    view = result.config
    yield f"changed {view.config}" if result.changed else f"{view.config} is unchanged"
    yield from format_changed_values(result)
    changed_paths = {value.path for value in result.values if value.old != value.new} - set(LIMIT_NAMES.values())
    if any(not path.startswith(INITIAL) for path in changed_paths - {"replace_jobs"}):
        yield "work that is queued from now on uses the new values"
    if view.paused:
        yield f"{view.config} is paused; run `ringrift-node resume {view.config}` to continue"


def copy_config(
    call: CliContext,
    config: Config,
    name: Annotated[str, Argument(help="Name of the new config.")],
    values: Annotated[list[str] | None, Argument(help="NAME=VALUE, as for `configs set`.")] = None,
    by: By = "cli",
) -> None:
    """Copy a config's settings, and train the copy from scratch.

    Training starts immediately. Models and games are not copied; to continue from the champion, use `branch start`.
    """
    validate_config_name(name)
    new_values = parse_assignments(values or ())
    result = call.client.config_create(name, new_values, copy_of=config, by=by)
    call.emit(result, _format_created_copy)


def _format_created_copy(result: ConfigChanged) -> Iterable[str]:
    yield f"{result.config.config} is created"
    yield from format_changed_values(result)
    yield f"run `ringrift-node configs show {result.config.config}` to follow the training"


def validate_config_name(name: str) -> None:
    # Dots are excluded because they separate an experiment branch from its config.
    if len(name) > settings_codec.MAX_KEY or not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]*", name):
        raise fail(
            f"invalid config name {name!r}: expected up to {settings_codec.MAX_KEY} letters, digits, hyphens and "
            "underscores, such as hex7.",
            EXIT_USAGE,
        )
