"""The `projects add` command, which registers a project so that the training pipeline runs its programs."""

from __future__ import annotations

import shlex
import shutil
import tempfile
from pathlib import Path
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.commands.projects import local_gpus
from ringrift_cluster.cli.commands.projects.registration import ProjectRegistration
from ringrift_cluster.cli.commands.projects.registration_output import (
    RegistrationResult,
    format_next_steps,
    format_registration_result,
    wait_for_first_job,
)
from ringrift_cluster.cli.commands.projects.registration_trials import (
    TrialResultsForPlayerCount,
    run_trials,
)
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.projects import (
    code_versions,
    manifest,
    wizard,
)
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.ownership import ForeignConfigError
from ringrift_cluster.projects.project_paths import find_registered_spelling, normalize_project_path

ProjectOption = Annotated[
    str,
    Option("--project", help="Project name, if the project was registered from another directory.", names="project"),
]


def register_project(
    call: CliContext,
    checkout: Annotated[
        Path, Argument(help="A directory with a ringrift.toml, or a RingRift checkout.", metavar="DIRECTORY")
    ],
    python: Annotated[
        Path | None,
        Option(help="Python interpreter of the project. Default: the one in .venv or venv, otherwise each node's own."),
    ] = None,
    config: Annotated[list[str] | None, Option(help="Configs to train, such as square8_2p.")] = None,
    gpus: Annotated[
        bool | None,
        Option(
            "--gpus/--no-gpus",
            help="Keep or remove the stages' GPU requirements. Default: keep them. A RingRift checkout runs on CPUs "
            "if no node has a GPU.",
        ),
    ] = None,
    trial: Annotated[
        bool,
        Option(
            "--try/--no-try",
            help="Test each program with a trial run. With --no-try, only the options of known programs are checked.",
        ),
    ] = True,
    reset: Annotated[
        bool, Option("--reset", help="Also overwrite manually changed settings, and recompute the pipeline sizes.")
    ] = False,
    of_project: ProjectOption = "",
    in_place: Annotated[
        bool, Option("--in-place", help="Do not upload the project. Every node must have it at the same path.")
    ] = False,
    dry_run: Annotated[
        bool, Option("--dry-run", help="Print the settings without running programs or writing anything.")
    ] = False,
) -> None:
    """Register a project for the training pipeline.

    The project's code is distributed to the nodes, and the pipeline runs its programs.
    """
    try:
        result, keys = add_project(
            call,
            checkout,
            python,
            config,
            gpus,
            of_project,
            trial=trial,
            reset=reset,
            in_place=in_place,
            dry_run=dry_run,
            may_take_over=bool(config),
        )
    except ForeignConfigError as error:
        raise refuse_foreign_config(error, "projects add", checkout) from error
    print_next_steps(call, result, keys)


def refuse_foreign_config(error: ForeignConfigError, command: str, checkout: Path) -> Exit:
    """Print the error with one command that continues the owner's run, and one that starts another run."""
    directory = shlex.quote(str(normalize_project_path(checkout)))
    continuation = f"{command} {directory} --project {shlex.quote(error.owner.project)}"
    if not error.owner.project:
        continuation = f"projects add {directory} --in-place --config {error.config}"
    return fail(
        f"{error}, so nothing was changed.\n"
        f"To continue that run with this directory's code, run `ringrift-node {continuation}`.\n"
        f"To start another run, run `ringrift-node {command} {directory} --config {error.unused_name}`.",
        EXIT_USAGE,
    )


def print_next_steps(call: CliContext, result: RegistrationResult, keys: tuple[str, ...]) -> None:
    if result.stages and not call.as_json:
        call.emit(result, lambda value: format_next_steps(value, keys[0], call.client.session.current_url))


def add_project(
    call: CliContext,
    checkout: Path,
    python: Path | None = None,
    config: list[str] | None = None,
    gpus: bool | None = None,
    of_project: str = "",
    *,
    trial: bool = True,
    reset: bool = False,
    in_place: bool = False,
    dry_run: bool = False,
    may_take_over: bool = False,
) -> tuple[RegistrationResult, tuple[str, ...]]:
    """Try and register a project, print the result, and return it with the project's configs. Exit if that fails.

    Raises BadProject, and ForeignConfigError if another project owns one of the configs, unless `may_take_over` is set.
    """
    checkout = normalize_project_path(checkout)
    if not dry_run and wizard.should_run_wizard(checkout):
        wizard.prompt_for_stages(checkout)
    manifest.find_python(checkout, python)  # Report a wrong path even if no node is running.
    client = call.client
    with tempfile.TemporaryDirectory(prefix="ringrift-version-") as temp_dir:
        checkout = find_registered_spelling({row.name: row for row in client.settings().settings}, checkout)
        interpreter = manifest.find_python(checkout, python)
        registration = ProjectRegistration(
            client, checkout, interpreter, gpus, config, of_project, may_take_over=may_take_over
        )
        if in_place and (registration.project.build.model or registration.project.build.packages):
            key = "model" if registration.project.build.model else "packages"
            raise BadProject(f"`{key}` in [build] needs a project that the nodes build; omit --in-place")
        if trial and not dry_run:
            registration.assign_gpus_to_trials()
        if in_place:
            copy = registration.project
        else:
            copy = registration.pack_project_files(Path(temp_dir), quiet=call.as_json, dry_run=dry_run)
        trials: list[TrialResultsForPlayerCount] = []
        if not dry_run:
            with tempfile.TemporaryDirectory(prefix="ringrift-cache-", ignore_cleanup_errors=True) as caches_dir:
                trials += run_trials(
                    copy, checkout, registration.configs, registration.python_path, call, Path(caches_dir), run=trial
                )
        stages = code_versions.add_failure_hints(
            [stage for trial_group in trials for stage in trial_group.stages], registration.project, copy.checkout
        )
        if trial:
            stages = local_gpus.add_gpu_hints(stages, registration.project)
        jobs = registration.count_concurrent_selfplay_jobs()
        notes = registration.size_pipeline_from_trial_results(trials, jobs, reset=reset)
        result = registration.write_settings(stages, trials, notes, reset=reset, dry_run=dry_run)
        succeeded = not any(stage.problem for stage in stages)
        if succeeded:
            result = registration.add_requirements_to_result(result)
        call.emit(result, format_registration_result)
        if succeeded and stages and jobs and not call.as_json and not registration.project.evaluation_only:
            wait_for_first_job(client, registration.keys[0])
    if not succeeded:
        raise Exit(EXIT_REFUSED)
    for trial_result in trials:
        shutil.rmtree(trial_result.place, ignore_errors=True)
    return result, registration.keys
