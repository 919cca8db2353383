"""Commands that delete configs, projects, templates and sweeps."""

from __future__ import annotations

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import KEPT_RESULTS, RESOURCE_DELETION
from statemachine.types import Scope, Short


class DeleteResource(BaseCommand, frozen=True, tag="resource.delete"):
    """Delete a config, project, template or sweep, if nothing depends on it and it matches the confirmed plan."""

    required_level = RESOURCE_DELETION
    required_scope = Scope.ADMIN

    #: `config/NAME`, `project/NAME`, `template/NAME` or `sweep/NAME`.
    resource: Short
    #: The confirmation code of the plan that the user has seen.
    confirmation: Short
    #: Whether to end a config's training pipeline and kill its jobs. Otherwise they prevent the deletion.
    stop: bool = False


class PurgeConfig(BaseCommand, frozen=True, tag="config.purge"):
    """Delete the next batch of the finished work items and artifacts that a deleted config has left."""

    required_level = RESOURCE_DELETION
    required_scope = Scope.ADMIN

    config: Short


class PurgeSweep(BaseCommand, frozen=True, tag="sweep.purge"):
    """Delete the next batch of the lines that a deleted sweep has left, with their results."""

    required_level = KEPT_RESULTS
    required_scope = Scope.ADMIN

    sweep: Short
