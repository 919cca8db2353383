"""Commands that list and select the code versions of a project."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from msgspec.structs import replace

from executors.packages.lock_file import PackageLock
from executors.text.plurals import format_names
from ringrift_cluster.cli.commands.conditions import describe_running_tests
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.format import format_time_ago
from ringrift_cluster.cli.render.output import print_text, print_warnings
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client, ClientError, NotFound
from ringrift_cluster.projects import checkout_files, package_resolution, setting_changes
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.setting_changes import Settings
from ringrift_cluster.protocol.problems import format_feature_level_requirement
from ringrift_cluster.protocol.projects import NewVersion, ProjectList, ProjectView, Selected, VersionView
from statemachine.feature_levels import STANDARD_LOCKS, VARIETY_CHECKS
from statemachine.work.project_versions import PROJECT

#: Maximum number of job or node names in a table cell.
MAX_NAMES_PER_CELL = 2
NO_PROJECTS = "no project code has been uploaded; run `ringrift-node projects add DIRECTORY` to upload a first version"


def download_selected_lock(client: Client, settings: Settings, project: str) -> PackageLock | None:
    """Return the locked packages of the version that new jobs run, which later versions keep where they can."""
    version = setting_changes.find_active_code_version(settings, project)
    if version is None or not version.packages:
        return None
    with tempfile.TemporaryDirectory(prefix="ringrift-version-") as folder:
        try:
            client.download(version.digest, archive := Path(folder, "project.tar.gz"))
        except ClientError as error:
            # Uploading the project again is the remedy for a lost archive, so this must not fail.
            print_text(
                f"resolving the packages anew, because version {version.title} is unavailable: {error}", err=True
            )
            return None
        return package_resolution.read_packed_lock(archive)


def upload_code_version(client: Client, packed: PackedCodeVersion) -> None:
    """Upload an archive, unless some nodes could not read its lock. Raises BadProject."""
    if packed.lock and (level := client.feature_level().level) < STANDARD_LOCKS:
        raise BadProject(f"a new version with `packages` {format_feature_level_requirement(STANDARD_LOCKS, level)}")
    client.upload(packed.file, kind=PROJECT)


def publish_code_version(
    client: Client, project: Project, packed: PackedCodeVersion, settings: Settings, *, has_varied_games: bool = False
) -> bool:
    """Upload a code version and select it for new jobs. Return False if it was already selected.

    The archive is always uploaded, because after a restore the cluster may list replicas that no longer exist.
    """
    version = packed.version
    selected = setting_changes.find_active_code_version(settings, project.cluster_project_name)
    upload_code_version(client, packed)
    if has_varied_games and client.feature_level().level >= VARIETY_CHECKS:
        version = replace(version, has_varied_games=True)
    elif selected is not None and selected.digest == version.digest:
        version = replace(version, has_varied_games=selected.has_varied_games)
    if selected is not None and replace(selected, packed_at_ms=version.packed_at_ms) == version:
        return False
    request = NewVersion(project=project.cluster_project_name, version=version, checkout=str(project.checkout))
    print_warnings(*client.add_version(request).warnings)
    return True


def list_code_versions(
    call: CliContext, project: Annotated[str, Argument(help="Show only this project.", names="project")] = ""
) -> None:
    """List code versions and the nodes that have them."""
    response = call.client.projects()
    project_names = [entry.name for entry in response.projects]
    if project and project not in project_names:
        raise fail(
            f"unknown project {project!r}; registered projects: {', '.join(project_names) or 'none'}.", EXIT_NOT_FOUND
        )
    call.emit(ProjectList([entry for entry in response.projects if project in ("", entry.name)]), _format_version_list)


def _format_version_list(value: ProjectList) -> Iterable[Printable]:
    if not value.projects:
        yield NO_PROJECTS
    for project in value.projects:
        yield f"{project.name}, from {project.checkout}"
        yield build_code_version_table(project)
        for node, error in {node: error for row in project.versions for node, error in row.failed.items()}.items():
            yield f"{node} cannot run this project: {error}"


def build_code_version_table(project: ProjectView) -> Table:
    names = ("version", "commit", "packed", "new jobs", "jobs", "ready on")
    return Table(names, [_format_code_version_row(row) for row in project.versions])


def _format_code_version_row(row: VersionView) -> tuple[object, ...]:
    version = row.version
    packed = format_time_ago(version.packed_at_ms, time.time_ns() // 1_000_000)
    selected = "selected" if row.selected else ""
    jobs = format_names(row.jobs, MAX_NAMES_PER_CELL, total=row.running)
    nodes = format_names(row.ready, MAX_NAMES_PER_CELL)
    return version.digest[:12], version.revision(10) or "no git", packed, selected, jobs, nodes


def select_code_version(
    call: CliContext,
    version: Annotated[
        str,
        Argument(
            help="A commit or digest prefix, previous, newest, or a Git tag or branch in the current directory.",
            names="version",
        ),
    ],
    project: Annotated[str, Option(help="The project name, if there are several projects.", names="project")] = "",
) -> None:
    """Select the code version that new jobs run.

    Use this command to roll back to an older version. Running jobs and tests keep their code version.
    """
    try:
        selection = call.client.select_version(version, project)
    except NotFound:
        commit = checkout_files.resolve_commit(Path(), version)
        if not commit or commit.startswith(version):
            raise
        selection = call.client.select_version(commit, project)
    call.emit(selection, _format_selected_version)
    print_warnings(*selection.warnings)
    if not call.as_json and selection.previous != selection.version.digest:
        settings = {row.name: row for row in call.client.settings().settings if row.version}
        configs = setting_changes.list_project_game_configs(settings, selection.project)
        for note in describe_running_tests(call.client, configs):
            print_text(note)


def _format_selected_version(value: Selected) -> Iterable[Printable]:
    yield f"new jobs of {value.project} run version {value.version.title}"
    if value.previous != value.version.digest:
        yield f"to undo this, run `ringrift-node projects use {value.previous[:12]}`"
