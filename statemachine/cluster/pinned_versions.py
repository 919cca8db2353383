"""Keeps code versions listed in their projects while tests or unfinished work items need them."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.errors import Code, Refused
from statemachine.schema.conditions import PinnedTemplate
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.plans import PlanStatus
from statemachine.schema.searches import SearchStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersions
from statemachine.state import State


def _iterate_names_of_templates_in_use(state: State) -> Iterator[str]:
    for plan in state.plans.values():
        if plan.conditions and plan.status is PlanStatus.RUNNING:
            yield plan.conditions.template
    for names in state.index.open_tests.values():
        for name in names:
            gauntlet = state.gauntlets[name]
            if gauntlet.conditions and gauntlet.status is GauntletStatus.RUNNING:
                yield gauntlet.conditions.template
    for name, option_search in state.option_searches.items():
        if state.searches[name].status is SearchStatus.RUNNING:
            yield option_search.template
    # An audit can outlast the test whose job it repeats.
    for _, _, group in state.index.groups():
        for template, _, _ in group.pending_by_requirements:
            yield template


def list_pinned_templates_in_use(state: State) -> list[PinnedTemplate]:
    """Return the pinned templates of running tests and of pending work items, sorted by name."""
    names = set(_iterate_names_of_templates_in_use(state))
    return [state.pinned_templates[name] for name in sorted(names) if name in state.pinned_templates]


def refuse_removal_of_pinned_version(state: State, setting_name: str, new_text: str) -> None:
    """Refuse a new value of a project's setting that omits a version which a test or a pending work item needs.

    The API checks this too, but a test can start between that check and the change.
    """
    group, _, project_name = setting_name.partition("/")
    old_project = state.project(project_name) if group == "project" else None
    if old_project is None:
        return
    new_project = settings_codec.decode_setting_json(setting_name, new_text)
    assert isinstance(new_project, ProjectVersions)  # Guaranteed by the `project/` prefix.
    for pinned in list_pinned_templates_in_use(state):
        if old_project.find(pinned.version) and not new_project.find(pinned.version):
            raise Refused(
                Code.CONFLICT,
                f"cannot remove version {pinned.version[:12]} from {setting_name}, because a running test uses it; "
                "keep the version in the list, or cancel the test",
            )
    for version in sorted(state.index.open_item_versions):
        if old_project.find(version) and not new_project.find(version):
            raise Refused(
                Code.CONFLICT,
                f"cannot remove version {version[:12]} from {setting_name}, because an unfinished work item runs it; "
                "keep the version in the list, or cancel the item",
            )
