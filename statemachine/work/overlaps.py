"""Decides whether two jobs of one work item may run at the same time."""

from __future__ import annotations

from statemachine.commands.origins import Purpose
from statemachine.feature_levels import CONTINUING_USER_JOBS
from statemachine.origins import has_purpose, is_controller_item, was_created_by_request
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import EXCLUSIVE_TYPES
from statemachine.work.project_versions import BUILT_IN

#: A template with this variable runs a built-in program, and its project is only a user's game.
_GAME_MODULE_VARIABLE = "RINGRIFT_GAME_MODULE"


def may_run_twice(item: Work) -> bool:
    """Return whether an item may get a second job before the lease of its first has expired."""
    return is_controller_item(item) and not was_created_by_request(item)


def is_pipeline_selfplay(item: Work) -> bool:
    return may_run_twice(item) and has_purpose(item, Purpose.SELFPLAY)


def is_replacement_enabled(state: State, item: Work) -> bool:
    """Return the `replace_jobs` of an item's config, or its default for the item."""
    config = state.config(item.spec.config)
    if config is not None and config.replace_jobs is not None:
        return config.replace_jobs
    if is_pipeline_selfplay(item):
        return True  # Self-play programs always run side by side.
    template = state.template(item.spec.template)
    if template is None or (template.project and _GAME_MODULE_VARIABLE not in template.env):
        return False
    # The built-in programs write only to their job directories, so two of them can overlap.
    return any(argument.startswith(BUILT_IN) for argument in template.argv)


def may_outlast_lease(state: State, item: Work, needs: Needs) -> bool:
    """Return whether a job may keep running after its lease has expired, when a second job may start."""
    if item.command:
        return True  # A command that has started gets no second job.
    if needs.nodes > 1:
        return False  # The other members of a gang are stopped as soon as one is unreachable.
    if may_run_twice(item):
        return is_replacement_enabled(state, item)
    return state.cluster.supports(CONTINUING_USER_JOBS) and not _is_declared_exclusive(state, item)


def _is_declared_exclusive(state: State, item: Work) -> bool:
    """Return whether a user's item must never have two programs at once."""
    config = state.config(item.spec.config)
    forbids_overlaps = config is not None and config.replace_jobs is False
    return bool(item.spec.unique) or item.spec.work_type in EXCLUSIVE_TYPES or forbids_overlaps
