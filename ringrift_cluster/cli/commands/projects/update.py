"""The `projects update` command, which distributes the current code of a registered project to the nodes."""

from __future__ import annotations

import shlex
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from msgspec.structs import replace

from executors.jobs.project_build import BuildFailed
from ringrift_cluster.cli.commands.conditions import describe_running_tests
from ringrift_cluster.cli.commands.projects.add import (
    ProjectOption,
    add_project,
    print_next_steps,
    refuse_foreign_config,
)
from ringrift_cluster.cli.commands.projects.registration_output import RegistrationResult
from ringrift_cluster.cli.commands.projects.registration_trials import (
    describe_unchecked_evaluation,
    download_champion,
    recheck_game_variety,
)
from ringrift_cluster.cli.commands.projects.trial_output import start_trial_progress_printer
from ringrift_cluster.cli.commands.projects.versions import download_selected_lock, publish_code_version
from ringrift_cluster.cli.core.command import get_extensions
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client
from ringrift_cluster.projects import code_versions, setting_changes
from ringrift_cluster.projects import manifest as project
from ringrift_cluster.projects.code_versions import ProjectUpdateResult
from ringrift_cluster.projects.manifest import BadProject, Project, ProjectNotFound
from ringrift_cluster.projects.ownership import ForeignConfigError
from ringrift_cluster.projects.project_paths import find_registered_spelling, normalize_project_path


def upload_project_code(
    call: CliContext,
    checkout: Annotated[
        Path | None,
        Argument(
            help="A directory in a registered project, or the module of your own OpenSpiel game. "
            "Default: the current directory.",
            metavar="[DIRECTORY]",
        ),
    ] = None,
    trial: Annotated[
        bool | None,
        Option(
            "--try/--no-try", help="Test each stage with a trial run first. Default: only if ringrift.toml changed."
        ),
    ] = None,
    of_project: ProjectOption = "",
) -> None:
    """Upload a project's current code for new jobs.

    Running jobs keep their code version, and running tests keep their conditions. Unless you pass --no-try, changed
    packages and the commands of [build] are first tested on this machine, and an evaluation that has passed the check
    for repeated games is checked again.
    """
    try:
        registration = update_project(call, checkout, of_project, trial=trial)
    except ForeignConfigError as error:
        raise refuse_foreign_config(
            error, "projects add", project.find_enclosing_project(checkout or Path())
        ) from error
    if registration:
        print_next_steps(call, *registration)


def update_project(
    call: CliContext, checkout: Path | None, of_project: str = "", *, trial: bool | None = None
) -> tuple[RegistrationResult, tuple[str, ...]] | None:
    """Upload a project's code and print the result. Return the registration if the stages were registered again."""
    given_path, checkout = checkout, normalize_project_path(checkout or Path())
    checkout = project.find_enclosing_project(checkout)
    with call.connect() as client, tempfile.TemporaryDirectory(prefix="ringrift-version-") as temp_dir:
        current_settings = {row.name: row for row in client.settings().settings if row.version}
        for extension in get_extensions():
            if result := extension.update_project(client, current_settings, given_path, of_project, trial=trial):
                call.emit(result, _format_update_result)
                return None
        checkout = find_registered_spelling(current_settings, checkout)
        projects = setting_changes.read_distributed_projects(current_settings)
        project_list = ", ".join(f"{name} from {entry.checkout}" for name, entry in projects.items()) or "none"
        try:
            local_project = project.load_project(checkout, project.find_python(checkout, None))
        except ProjectNotFound as error:
            # The error for a directory advises creating a project there, which is not the purpose of an update.
            problem = f"{checkout} is not in a project with a {project.FILE}" if checkout.is_dir() else str(error)
            advice = (
                "Run this command in the project's directory, or run `ringrift-node projects update DIRECTORY`. "
                f"Registered projects: {project_list}"
                if projects
                else "No project has been uploaded yet; run `ringrift-node projects add DIRECTORY` first"
            )
            raise BadProject(f"{problem}. {advice}") from error
        name = of_project or setting_changes.choose_project_name(current_settings, local_project.checkout)
        if name not in projects:
            problem = (
                f"no project was registered from {local_project.checkout} "
                f"(registered projects: {project_list}; select one with --project)"
            )
            if setting_changes.is_registered_in_place(current_settings, local_project.checkout):
                problem = (
                    f"{local_project.checkout} was registered with --in-place, "
                    "so new jobs already use its current files"
                )
            directory = shlex.quote(str(checkout))
            raise BadProject(f"{problem}; run `ringrift-node projects add {directory}` to upload a first version")
        local_project = replace(local_project, cluster_project_name=name)
        lock = download_selected_lock(client, current_settings, name)
        packed = code_versions.pack_project(local_project, Path(temp_dir), previous_lock=lock)
        selected_version = setting_changes.find_active_code_version(current_settings, name)
        changed = selected_version is None or selected_version.stages != packed.version.stages
        if not changed and not trial:
            # Any other listed version may have been uploaded for a test, without a local build.
            was_selected = packed.version.digest in (projects[name].selected, projects[name].before)
            known = projects[name].find(packed.version.digest) if was_selected else None
            has_build = packed.version.build or packed.version.model_build or packed.lock != lock
            tests_build = has_build and (known is None or not known.has_same_build(packed.version))
            was_varied = bool(known and known.has_varied_games)
            # The selected version has shown that the check can finish, and that it does so in reasonable time.
            tests_games = bool(selected_version and selected_version.has_varied_games) and not was_varied
            configs = setting_changes.list_project_game_configs(current_settings, name)
            is_varied = False
            if trial is None and (tests_build or tests_games):
                # Test the build locally, because a version that no node can build would block all new work.
                with start_trial_progress_printer(quiet=call.as_json) as observer:
                    observer.on_extra_trial_started("project", "the build on this machine")
                    built_project = code_versions.unpack_project(local_project, packed, Path(temp_dir))
                _build_with_first_champion(client, built_project, configs, Path(temp_dir))
                if tests_games and configs:
                    is_varied = recheck_game_variety(call, built_project, configs[0], Path(temp_dir, ".trials"))
            is_new = publish_code_version(client, local_project, packed, current_settings, has_varied_games=is_varied)
            notes = code_versions.build_version_notes(local_project, packed)
            if is_new:
                notes += describe_running_tests(client, configs)
                notes += [] if is_varied or was_varied else describe_unchecked_evaluation(local_project)
            call.emit(ProjectUpdateResult(name, packed.version, is_new, notes), _format_update_result)
            return None
    if changed and not call.as_json:
        print_text(f"{project.FILE} has changed, so its stages are being registered again", err=True)
    configs = setting_changes.list_project_game_configs(current_settings, name)
    other_configs = [config for config in local_project.configs if f"config/{config}" not in current_settings]
    if configs and other_configs and (checkout / project.FILE).is_file():
        command = f"ringrift-node projects add {shlex.quote(str(checkout))}"
        print_text(f"{project.FILE} also lists {', '.join(other_configs)}; to train it, run `{command}`", err=True)
    return add_project(
        call,
        checkout,
        config=configs or None,
        gpus=setting_changes.find_gpu_choice_of_project(current_settings, name),
        trial=trial is not False,
        of_project=name,
    )


def _build_with_first_champion(client: Client, built_project: Project, configs: Iterable[str], place: Path) -> None:
    """If the engine embeds its model, build it with the champion of one of the configs. Raises BadProject."""
    if not built_project.build.model or built_project.model_builder is None:
        return
    for config in configs:
        if model_file := download_champion(client, config, place):
            try:
                built_project.model_builder.build_with_model(model_file)
            except BuildFailed as error:
                raise BadProject(f"the new code cannot play the champion of {config}: {error}") from error
            return


def _format_update_result(value: ProjectUpdateResult) -> Iterable[Printable]:
    if not value.new:
        yield "nothing has changed since the last version; the cluster has a copy of its code"
    yield from value.notes
