"""Commands for the versions of a project's code."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Annotated

from msgspec.structs import replace

from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import EXIT_NOT_FOUND, CliCall, fail
from ringrift_cluster.cli.render.format import ago
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.projects import checkout_files, setting_changes
from ringrift_cluster.projects.code_versions import PackedVersion
from ringrift_cluster.projects.manifest import Project
from ringrift_cluster.projects.setting_changes import Settings
from ringrift_cluster.protocol.projects import NewVersion, ProjectList, Selected, VersionView
from statemachine.work.project_versions import PROJECT

#: names of jobs and nodes in one cell
NAMED = 2


def publish(client: Client, found: Project, packed: PackedVersion, there: Settings) -> bool:
    """Bring a version into the cluster and have new jobs run it; false when they do already.

    The packed code is uploaded either way: after a restore the cluster may list holders that no longer exist.
    """
    version, now = packed.version, setting_changes.selected_version(there, found.travels)
    client.upload(packed.file, kind=PROJECT)
    if now is not None and replace(now, packed_at_ms=version.packed_at_ms) == version:
        return False
    client.add_version(NewVersion(project=found.travels, version=version, checkout=str(found.checkout)))
    return True


def versions(call: CliCall, project: Annotated[str, Argument(help="Only this project.", names="project")] = "") -> None:
    """List the versions of projects, newest first, and who has them."""
    found = call.client.projects()
    known = [one.name for one in found.projects]
    if project and project not in known:
        raise fail(f"no project is called {project!r}; known are {', '.join(known) or 'none'}.", EXIT_NOT_FOUND)
    call.emit(ProjectList([one for one in found.projects if project in ("", one.name)]), _version_lines)


def _version_lines(value: ProjectList) -> Iterable[Printable]:
    if not value.projects:
        yield "no project's code travels; `ringrift-node workload adopt CHECKOUT` makes a first version"
    for one in value.projects:
        yield f"{one.name}, from {one.checkout}"
        names = ("version", "commit", "packed", "new jobs", "jobs", "ready on")
        yield Table(names, [_cells(row) for row in one.versions])
        for node, why in {node: why for row in one.versions for node, why in row.failed.items()}.items():
            yield f"{node} cannot run it: {why}"


def _cells(row: VersionView) -> tuple[object, ...]:
    version = row.version
    packed = ago(version.packed_at_ms, time.time_ns() // 1_000_000)
    selected, jobs, nodes = "run it" if row.selected else "", _some(row.jobs, row.running), _some(row.ready)
    return version.digest[:12], version.revision(10) or "no git", packed, selected, jobs, nodes


def _some(names: Sequence[str], total: int = 0) -> str:
    """The first names, and how many there are besides."""
    more = max(total, len(names)) - NAMED
    return ", ".join(names[:NAMED]) + (f" and {more} more" if more > 0 else "")


def use(
    call: CliCall,
    version: Annotated[
        str,
        Argument(
            help="The beginning of its commit or digest, previous, newest, or a tag or branch here.", names="version"
        ),
    ],
    project: Annotated[str, Option(help="Its project, where there are several.", names="project")] = "",
) -> None:
    """Have new jobs run another version, such as an older one. Jobs that run stay at theirs."""
    try:
        found = call.client.select_version(version, project)
    except NotFound:
        commit = checkout_files.commit_called(Path(), version)
        if not commit or commit.startswith(version):
            raise
        found = call.client.select_version(commit, project)
    call.emit(found, _selected_lines)


def _selected_lines(value: Selected) -> Iterable[Printable]:
    yield f"new jobs of {value.project} run version {value.version.title}"
    if value.previous != value.version.digest:
        yield f"`ringrift-node workload use {value.previous[:12]}` goes back"
