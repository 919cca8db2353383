"""Projects whose code travels to the nodes, and its versions."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Requested
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Short, Text


class VersionView(Struct, frozen=True):
    """A version, and what uses it."""

    version: ProjectVersion
    #: whether new jobs run it
    selected: bool
    size_bytes: int
    #: how many jobs that are not over run it, and the first of them
    running: int
    jobs: list[str]
    #: nodes that have unpacked and built it
    ready: list[str]
    #: nodes that could not, with the reasons
    failed: dict[str, str]


class ProjectView(Struct, frozen=True):
    name: str
    #: the folder that it was first packed from
    checkout: str
    #: templates of its stages
    templates: list[str]
    #: the newest first
    versions: list[VersionView]


class ProjectList(Struct, frozen=True):
    projects: list[ProjectView]


class NewVersion(Requested, frozen=True, kw_only=True):
    """A packed copy, which was uploaded as a file of the kind `project`. New jobs run it at once."""

    project: Annotated[str, Meta(min_length=1, max_length=32)]
    version: ProjectVersion
    #: where the project lies; it is remembered with the first version
    checkout: Text = ""


class Selection(Requested, frozen=True, kw_only=True):
    """`version` is the beginning of its commit or digest, `previous` or `newest`."""

    version: Short
    #: needed where versions of several projects are called so
    project: Short = ""


class Selected(Struct, frozen=True):
    project: str
    version: ProjectVersion
    #: the version before; empty for a new project
    previous: str
    index: int
