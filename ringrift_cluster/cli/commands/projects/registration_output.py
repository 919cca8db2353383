"""The output of `projects add`: its result, and the status of the pipeline's first job."""

from __future__ import annotations

import time
from collections.abc import Iterable

import msgspec

from ringrift_cluster.cli.commands.projects.requirement_output import format_needs
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.cli.render.styles import Style, join_styled, style_text
from ringrift_cluster.cli.render.table import Fields, Printable, Table
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.projects.requirements import StageRequirements
from ringrift_cluster.projects.stage_trials import StageResult
from ringrift_cluster.protocol.overview import ConfigState

#: Timeout and polling interval of the wait for the pipeline's first job.
FIRST_JOB_TIMEOUT_S, POLL_INTERVAL_S = 60.0, 0.5


class RegistrationResult(msgspec.Struct, frozen=True):
    """The result of `projects add`: the trial results and the settings that were, or would be, written."""

    checkout: str
    #: The Python interpreter. If empty, each node uses its own.
    python: str
    gpus: bool
    stages: list[StageResult]
    settings: dict[str, msgspec.Raw]
    #: Names of the settings that were written. If a stage failed, only the templates of working stages are written.
    written: list[str]
    #: Features that the programs lack, the pipeline's fallbacks for them, and the chosen pipeline sizes.
    notes: list[str] = []
    #: Settings that differ from the project's definition, with the differing fields. A new setting has no fields.
    changes: dict[str, list[str]] = {}
    #: Settings in `changes` that a user has modified and that are therefore not overwritten.
    kept: list[str] = []
    #: The code version that new jobs used before this command, or empty if there was none.
    before: str = ""
    #: Whether the project has no training pipeline, and only plays tests and tournaments.
    evaluation_only: bool = False
    #: The requirements of each stage of each config. Empty if a stage failed.
    requirements: list[StageRequirements] = []
    #: Requirements that were removed, that a config overrides, or that no current node satisfies, and values of the
    #: project that `configs set` overrides.
    warnings: list[str] = []


def format_registration_result(value: RegistrationResult) -> Iterable[Printable]:
    failed_stages = [stage for stage in value.stages if stage.problem]
    for stage in failed_stages:
        yield f"{stage.stage} failed with the template {stage.template}:"
        yield "\n".join(f"  {line}" for line in stage.problem.splitlines())
        if stage.folder:
            yield f"  logs: {stage.folder}"
    if failed_stages:
        consequence = (
            f"New jobs keep using version {value.before} until" if value.before else "The pipeline starts when"
        )
        yield f"settings written: {', '.join(value.written) or 'none'}. {consequence} all stages work:"
        yield "fix the errors above and run the same command again"
        return
    for name in value.kept:
        effect = "gets the new stages and keeps" if name in value.settings else "keeps"
        yield f"{name} {effect} its manual changes; use --reset to overwrite them:"
        yield from (f"  {line}" for line in value.changes[name])
    if not value.stages:
        descriptions = {name: "; ".join(lines) for name, lines in value.changes.items()}
        descriptions |= dict.fromkeys(value.kept, "with the new stages")
        texts = {name: descriptions.get(name) or bytes(text).decode() for name, text in value.settings.items()}
        yield Fields(texts) if texts else "no setting would change"
        yield from _format_requirements(value)
        return
    processors = "GPUs" if any(entry.needs.gpus for entry in value.requirements) else "CPUs"
    use = "it only plays tests and tournaments" if value.evaluation_only else f"the pipeline runs on {processors}"
    yield ""
    yield join_styled(style_text("the project is ready", Style.GOOD), f"; {use}")
    yield from (note for note in value.notes if note not in value.warnings)
    yield from _format_requirements(value)


def format_next_steps(value: RegistrationResult, config: str, dashboard_url: str) -> Iterable[Printable]:
    """Yield the dashboard's address and a command that shows something from the first second."""
    command = f"tests start {config} PLAYER PLAYER" if value.evaluation_only else "status"
    yield ""
    yield Fields({"Dashboard": dashboard_url, "Next": f"`ringrift-node {command}`"})


def _format_requirements(value: RegistrationResult) -> Iterable[Printable]:
    """Yield a table of the stages' requirements, then the warnings. A row names its config only if configs differ."""
    rows = dict.fromkeys((entry.stage, format_needs(entry.needs, entry.stage)) for entry in value.requirements)
    if len(rows) > len({stage for stage, _ in rows}):
        yield Table(
            ["config", "stage", "needs"],
            ((entry.config, entry.stage, format_needs(entry.needs, entry.stage)) for entry in value.requirements),
        )
    elif len(distinct_needs := {needs for _, needs in rows}) == 1:
        yield f"every stage needs {distinct_needs.pop()}"
    elif rows:
        yield Table(["stage", "needs"], rows)
    yield from (f"warning: {warning}" for warning in value.warnings)


def _is_first_job_expected(client: Client, key: str) -> bool:
    """Return False for a config that may rightly stay idle: it is paused, or its pipeline has started before."""
    if client.status().paused:
        return False
    try:
        configs = client.overview().configs
    except ClientError:  # The node is overloaded.
        return True
    return not any(row.config == key and (row.state is ConfigState.PAUSED or row.games) for row in configs)


def wait_for_first_job(client: Client, key: str) -> None:
    """Wait until the pipeline's first job is assigned. Print the obstacle if there is a pause or time runs out."""
    deadline = time.monotonic() + (FIRST_JOB_TIMEOUT_S if _is_first_job_expected(client, key) else 0)
    with show_progress() as show_lines:
        while True:
            stages = [stage for config in client.pipeline().configs if config.config == key for stage in config.stages]
            if any(stage.running or stage.starting for stage in stages):
                return
            state = next((stage.state for stage in stages if stage.stage in ("initial", "selfplay")), "")
            if time.monotonic() >= deadline:
                break
            show_lines(f"waiting for the first job: {state}")
            time.sleep(POLL_INTERVAL_S)  # The leader queues the first work items within a second or two.
    print_text(f"no job has started yet: {state}".removesuffix(": "), err=True)
