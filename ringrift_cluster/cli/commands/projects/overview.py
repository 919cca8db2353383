"""`projects list` and `projects show`."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Annotated

from executors.text.plurals import format_count
from executors.text.suggestions import known_names_hint
from ringrift_cluster.cli.commands.projects.versions import NO_PROJECTS, build_code_version_table
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.render.format import format_time_ago
from ringrift_cluster.cli.render.table import Cells, Fields, Printable, Table
from ringrift_cluster.protocol.projects import ProjectView, VersionView


def _get_selected_version(project: ProjectView) -> VersionView:
    return next(row for row in project.versions if row.selected)


def _describe_state(project: ProjectView) -> str:
    """Describe whether the nodes can run the selected code version. A node builds it before its first job."""
    selected = _get_selected_version(project)
    if selected.failed:
        return f"build failed on {format_count(len(selected.failed), 'node')}"
    return "ready" if selected.ready else "uploaded"


def list_projects(call: CliContext) -> None:
    """List the projects with their configs and code versions."""
    now_ms = time.time_ns() // 1_000_000
    cells: Cells = {
        "state": _describe_state,
        "version": lambda row: _get_selected_version(row).version.digest[:12],
        "commit": lambda row: _get_selected_version(row).version.revision(10),
        "packed": lambda row: format_time_ago(_get_selected_version(row).version.packed_at_ms, now_ms),
        "jobs": lambda row: sum(version.running for version in row.versions),
    }
    columns = "project=name state configs version +commit packed jobs +directory=checkout"
    call.emit(
        call.client.projects(), lambda value: [Table.from_objects(value.projects, columns, cells, empty=NO_PROJECTS)]
    )


def show_project(
    call: CliContext,
    project: Annotated[str, Argument(help="The project name, if there are several projects.", names="project")] = "",
) -> None:
    """Show a project's configs, templates and code versions."""
    projects = {entry.name: entry for entry in call.client.projects().projects}
    if not project and len(projects) > 1:
        raise fail(f"there are several projects; name one of {', '.join(projects)}.", EXIT_USAGE)
    name = project or next(iter(projects), "")
    if name not in projects:
        message = f"unknown project {name!r}{known_names_hint(name, projects)}." if projects else NO_PROJECTS
        raise fail(message, EXIT_NOT_FOUND)
    call.emit(projects[name], _format_project)


def _format_project(project: ProjectView) -> Iterable[Printable]:
    selected = _get_selected_version(project)
    yield Fields(
        {
            "Project": project.name,
            "State": _describe_state(project),
            "Version": selected.version.title,
            "Directory": project.checkout,
            "Configs": project.configs,
            "Templates": project.templates,
        }
    )
    for node, error in selected.failed.items():
        yield f"{node} cannot run this version: {error}"
    yield ""
    yield build_code_version_table(project)
