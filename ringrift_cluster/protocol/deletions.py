"""Requests that delete a config, project, template or sweep."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post
from statemachine.deletion.plans import DeletedContents, Dependency
from statemachine.types import Scope


class Deletion(Struct, frozen=True):
    """What a deletion has removed or, after a dry run, would remove."""

    #: `config/NAME`, `project/NAME`, `template/NAME` or `sweep/NAME`.
    resource: str
    #: False after a dry run.
    deleted: bool
    #: The things that the deletion removes.
    contents: DeletedContents
    #: The things that prevent the deletion, each with the command that removes it.
    obstacles: tuple[Dependency, ...] = ()
    #: Whether the config has active jobs, or a training pipeline that is not paused.
    is_running: bool = False
    #: The code that confirms this deletion for 10 minutes. Empty if there are obstacles or the resource is deleted.
    confirmation: str = ""


class DeletionRequest(DeduplicatedWrite[Deletion], frozen=True, kw_only=True):
    """Base class for a request to delete a resource. It needs either `dry_run` or `confirmation`."""

    #: The name of the resource.
    name: Annotated[str, Meta(min_length=1, max_length=128)]
    #: If true, nothing is deleted. The response lists the contents and the obstacles, and has the confirmation code.
    dry_run: bool = False
    #: The confirmation code from a dry run of the last 10 minutes.
    confirmation: Annotated[str, Meta(max_length=64)] = ""


class ConfigDeletionRequest(DeletionRequest, frozen=True, kw_only=True):
    """Delete a config with its models, games, results, work items and finished branches.

    First send `dry_run`, and then the `confirmation` from its response. The deletion is rejected if there are
    obstacles, or if a user has changed the config or added to it since the dry run.
    """

    route = Post(
        "/configs/delete",
        Scope.ADMIN,
        "deletion",
        client_method="delete_config",
        example={"name": "connect-four", "dry_run": True},
    )

    #: If true, the config may be running: its pipeline ends and its jobs are killed. Use the same value in the dry run.
    stop: bool = False


class ProjectDeletionRequest(DeletionRequest, frozen=True):
    """Delete a project with its code versions and templates.

    First send `dry_run`, and then the `confirmation` from its response. The deletion is rejected while a config, test,
    search, unfinished work item or pinned model uses the project.
    """

    route = Post(
        "/projects/delete",
        Scope.ADMIN,
        "deletion",
        client_method="delete_project",
        example={"name": "othello", "dry_run": True},
    )


class TemplateDeletionRequest(DeletionRequest, frozen=True):
    """Delete a job template.

    First send `dry_run`, and then the `confirmation` from its response. The deletion is rejected while a config,
    search, unfinished work item or pinned model uses the template.
    """

    route = Post(
        "/templates/delete",
        Scope.ADMIN,
        "deletion",
        client_method="delete_template",
        example={"name": "othello-selfplay", "dry_run": True},
    )


class SweepDeletionRequest(DeletionRequest, frozen=True):
    """Delete a sweep with its lines and their results.

    First send `dry_run`, and then the `confirmation` from its response. The deletion is rejected while a line is
    unfinished or an unfinished work item depends on one, and if a line was added or retried since the dry run.
    """

    route = Post(
        "/sweeps/delete",
        Scope.ADMIN,
        "deletion",
        client_method="delete_sweep",
        example={"name": "rates", "dry_run": True},
    )
