"""The `configs show` command, which shows the status, the pipeline stages and the parameters of a config."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

from executors.text.plurals import format_count
from executors.text.suggestions import known_names_hint
from executors.text.units import format_readable_size
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.core.unknown_names import NO_CONFIGS
from ringrift_cluster.cli.render.branch_rows import Branches, format_config_label, group_branches_under_parents
from ringrift_cluster.cli.render.configs import format_head, format_limits, format_parameter_value, format_pause
from ringrift_cluster.cli.render.machine_time import format_machine_time
from ringrift_cluster.cli.render.table import Fields, Printable, Table
from ringrift_cluster.protocol.configs import ConfigParameter, ConfigView, StoredGames
from ringrift_cluster.protocol.pipeline import PipelineStatus
from statemachine.commands.growth import NetworkSize
from statemachine.settings.branches import CONFIG


class ConfigDetails(PipelineStatus, frozen=True):
    """The stages of one config, with its pause, limits and parameters."""

    config: ConfigView


#: The fields that are shown without `-o wide`, in addition to job parameters, automatic sizes and set values.
MAIN_FIELDS = ("weight", "selfplay.games_per_job", "training.games_between", "training.window_games", "gate.cap_games")


def show_pipeline_status(
    call: CliContext, config: Annotated[str, Argument(help="Show only this config.", names="config")] = ""
) -> None:
    """Show the stages, limits and parameters of a config.

    Without CONFIG, show the stages of all configs.
    """
    status = call.client.pipeline()
    selected = PipelineStatus([row for row in status.configs if config in ("", row.config)])
    if config and not selected.configs:
        suggestions = known_names_hint(config, [row.config for row in status.configs])
        raise fail(f"unknown config {config!r}{suggestions}." if suggestions else f"{NO_CONFIGS}.", EXIT_NOT_FOUND)
    if config:
        details = ConfigDetails(selected.configs, call.client.config(config))
        call.emit(details, lambda _: call.name_work_in(_format_details(call, details)))
        return
    call.emit(selected, lambda value: call.name_work_in(_format_pipeline_table(value, call.client.status().branches)))


def _format_pipeline_table(value: PipelineStatus, branches: Branches) -> Iterable[Printable]:
    if not value.configs:
        yield NO_CONFIGS
        return
    yield Table(
        ["config", "stage", "running", "pending", "state"],
        (
            [format_config_label(row.config, branches), stage.stage, stage.running, stage.pending, stage.state]
            for row in group_branches_under_parents(value.configs, lambda row: row.config, branches)
            for stage in row.stages
        ),
    )


def _format_details(call: CliContext, details: ConfigDetails) -> Iterable[Printable]:
    view = details.config
    (overview,) = call.client.overview(config=view.config).configs
    rating = f", Elo {overview.elo:,.0f}" if overview.elo is not None else ""
    state = ": ".join(dict.fromkeys((overview.state, overview.activity)))
    played_config, bottleneck = _find_played_config(view), overview.bottleneck
    yield Fields(
        {
            "config": view.config,
            "state": format_pause(view, fetch_clock(call.client).gaps) if view.paused else state,
            "cause": "" if view.paused else overview.detail,
            "next": f"`ringrift-node resume {view.parent or view.config}`" if view.paused else "",
            "limit": format_limits(view),
            "champion": overview.champion + rating,
            "head": format_head(view.head),
            "games": f"{overview.games:,}",
            "stored games": _format_stored_games(view.stored_games) if view.stored_games else "",
            "storage limit": view.stored_games.limit_text if view.stored_games else "",
            "bottleneck": f"{bottleneck.summary}; {bottleneck.advice}" if bottleneck else "",
            "machine time": format_machine_time(bottleneck.machine_time) if bottleneck else "",
            "network": str(NetworkSize(view.network.channels, view.network.blocks)) if view.network else "",
            "growth": view.network.growth if view.network else "",
            "branch of": view.parent,
            "plays as": played_config if played_config != view.parent else "",
            "project": view.project,
            "+version": view.version,
        }
    )
    yield from (f"warning: {warning}" for warning in view.warnings)
    yield ""
    yield Table.from_objects(details.configs[0].stages, "stage running pending state")
    yield ""
    parameters = [
        parameter for parameter in view.parameters if call.wide or _is_shown_by_default(parameter, played_config)
    ]
    parameters.sort(key=lambda parameter: not parameter.is_job_parameter)
    yield _build_parameter_table(parameters)
    yield from (f"{entry.name} is limited: {entry.limit_text}" for entry in view.parameters if entry.limit_text)
    if not view.parent:
        yield ""
        yield f"change a value with `ringrift-node configs set {view.config} NAME=VALUE`"
    if len(parameters) < len(view.parameters):
        yield f"-o wide lists all {len(view.parameters)} parameters"


def _format_stored_games(stored: StoredGames) -> str:
    imported = f", {stored.imported_games:,} of them imported" if stored.imported_games else ""
    return (
        f"{stored.games:,}{imported} ({format_count(stored.files, 'file')}, {format_readable_size(stored.size_bytes)})"
    )


def _build_parameter_table(parameters: Sequence[ConfigParameter]) -> Table:
    """List the parameters. A reason or a meaning is more useful than a path, and a narrow terminal has room for one."""
    notes = [entry.automatic_reason or entry.meaning.partition(".")[0] for entry in parameters]
    if not any(notes):
        rows = ([entry.name, format_parameter_value(entry), entry.path] for entry in parameters)
        return Table(["parameter", "value", "path"], rows)
    rows = (
        [entry.name, format_parameter_value(entry), note, entry.allowed_values, entry.path]
        for entry, note in zip(parameters, notes, strict=True)
    )
    return Table(["parameter", "value", "meaning or reason", "+allowed", "+path"], rows)


def _find_played_config(view: ConfigView) -> str:
    """Return the parameter `config` if all stages have the same, as those of a copy or a branch do, or else ""."""
    values = {parameter.path: parameter.text for parameter in view.parameters}
    stage_paths = [path.removesuffix(".needs.gpus") for path in values if path.endswith(".needs.gpus")]
    names = {values.get(f"{path}.params.{CONFIG}", "") for path in stage_paths}
    return names.pop() if len(stage_paths) > 1 and len(names) == 1 else ""


def _is_shown_by_default(parameter: ConfigParameter, played_config: str) -> bool:
    if parameter.is_overridden or parameter.automatic_text is not None or parameter.path in MAIN_FIELDS:
        return True
    repeats_played_config = parameter.path.endswith(f".params.{CONFIG}") and parameter.text == played_config
    return parameter.is_job_parameter and not repeats_played_config
