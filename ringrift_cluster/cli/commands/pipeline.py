"""The command `pipeline`: what each stage of the loop does or waits for."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from executors.text.suggestions import known_names
from ringrift_cluster.cli.core.command import Argument
from ringrift_cluster.cli.core.context import EXIT_NOT_FOUND, NO_CONFIGS, CliCall, fail
from ringrift_cluster.cli.render.branch_rows import Branches, beside_parents, called
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.pipeline import PipelineStatus


def pipeline(
    call: CliCall, config: Annotated[str, Argument(help="Only this game config.", names="config")] = ""
) -> None:
    """Show what each stage of the loop does or waits for."""
    found = call.client.pipeline()
    shown = PipelineStatus([one for one in found.configs if config in ("", one.config)])
    if config and not shown.configs:
        known = known_names(config, [one.config for one in found.configs])
        raise fail(f"no game config {config!r} has settings{known}." if known else f"{NO_CONFIGS}.", EXIT_NOT_FOUND)
    call.emit(shown, lambda value: _lines(value, call.client.status().branches))


def _lines(value: PipelineStatus, branches: Branches) -> Iterable[Printable]:
    if not value.configs:
        yield NO_CONFIGS
        return
    yield Table(
        ["config", "stage", "running", "pending", "state"],
        (
            [called(one.config, branches), s.stage, s.running, s.pending, s.state]
            for one in beside_parents(value.configs, lambda one: one.config, branches)
            for s in one.stages
        ),
    )
