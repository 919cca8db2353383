"""API types for projects, whose code is distributed to the nodes, and for their code versions."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Scope, Short, Text


class VersionView(Struct, frozen=True):
    """A code version, with the jobs and nodes that use it."""

    version: ProjectVersion
    #: Whether new jobs use this version.
    selected: bool
    size_bytes: int
    #: Number of unfinished jobs that use this version.
    running: int
    #: The IDs of the first few of those jobs.
    jobs: list[str]
    #: Nodes that have unpacked and built this version.
    ready: list[str]
    #: Nodes that failed to unpack or build this version, with the errors.
    failed: dict[str, str]


class ProjectView(Struct, frozen=True):
    """A project and its uploaded code versions."""

    name: str
    #: The project directory from which the first version was uploaded.
    checkout: str
    #: The job templates of the project's stages.
    templates: list[str]
    #: Newest first.
    versions: list[VersionView]
    #: The configs that have a stage with one of the project's templates.
    configs: list[str] = []


class ProjectList(Struct, frozen=True):
    """The projects whose code has been uploaded to the cluster."""

    projects: list[ProjectView]


class Selected(Struct, frozen=True):
    """The result of registering or selecting a code version of a project."""

    project: str
    version: ProjectVersion
    #: The previously selected version. Empty for a new project.
    previous: str
    index: int
    #: The experiments that this request has changed.
    warnings: list[str] = []


class NewVersion(DeduplicatedWrite[Selected], frozen=True, kw_only=True):
    """Add a code version to a project and, unless `select` is false, use it for new jobs.

    First upload the code archive as an artifact of kind `project`. Running jobs keep their current version.
    """

    route = Post(
        "/projects/add",
        Scope.ADMIN,
        "projects",
        example={
            "project": "othello",
            "version": {"digest": "3f2a" * 16, "commit": "3f2a9c41d07be58c66c1a0f9e4b7d2350a8e6f11"},
            "checkout": "/home/ada/othello",
        },
    )

    project: Annotated[str, Meta(min_length=1, max_length=32)]
    version: ProjectVersion
    #: The project directory. It is recorded with the first version.
    checkout: Text = ""
    #: Whether new jobs use the version. If false, it is only available as a player in tests and tournaments.
    select: bool = True


class Selection(DeduplicatedWrite[Selected], frozen=True, kw_only=True):
    """Select the code version that new jobs run, for example to roll back.

    `version` is a commit or digest prefix, `previous` or `newest`. The change applies to all pipeline stages at the
    same time. Running jobs keep their current version.
    """

    route = Post(
        "/projects/select", Scope.ADMIN, "projects", client_method="select_version", example={"version": "3f2a9c4"}
    )

    version: Short
    #: Required if `version` matches in several projects.
    project: Short = ""
