"""The `pipeline` command, which shows the status of each stage of the training pipeline."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from executors.text.suggestions import known_names_hint
from ringrift_cluster.cli.core.context import EXIT_NOT_FOUND, NO_CONFIGS, CliContext, fail
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.render.branch_rows import Branches, format_config_label, group_branches_under_parents
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.pipeline import PipelineStatus


def show_pipeline_status(
    call: CliContext, config: Annotated[str, Argument(help="Show only this game config.", names="config")] = ""
) -> None:
    """Show the status of each training pipeline stage."""
    status = call.client.pipeline()
    selected = PipelineStatus([row for row in status.configs if config in ("", row.config)])
    if config and not selected.configs:
        suggestions = known_names_hint(config, [row.config for row in status.configs])
        raise fail(f"unknown game config {config!r}{suggestions}." if suggestions else f"{NO_CONFIGS}.", EXIT_NOT_FOUND)
    call.emit(selected, lambda value: _format_pipeline_table(value, call.client.status().branches))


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
