"""Fixes the code version of a user's work item when the item is queued, so that results are comparable.

The item's `spec.version` holds the version. The pipeline's items have none, and run the version that is selected when
their job is assigned. So do the items from before `FIXED_CODE_VERSIONS`.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.work import AddWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import FIXED_CODE_VERSIONS
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work.project_versions import find_project_version_of_job, version_for_project


def choose_version(state: State, project: str, config: str = "", requested: str = "") -> str:
    """Return the version for a new item of a project: `requested`, or else the current one. Empty without a project."""
    if not requested:
        return version_for_project(state, project, config) if state.cluster.supports(FIXED_CODE_VERSIONS) else ""
    versions = state.project(project)
    if versions is None or versions.find(requested) is None:
        raise Refused(
            Code.INVALID,
            f"code version {requested[:12]} is not a version of the item's project; omit it to run the selected one",
        )
    return requested


def choose_version_for_item(state: State, spec: AddWork) -> str:
    """Return the version for a new item of a template. A pinned template already has its own."""
    template = state.template(spec.template)
    project = template.project if template is not None and spec.template not in state.pinned_templates else ""
    return choose_version(state, project, spec.config, spec.version)


def is_same_request(stored: AddWork, new: AddWork) -> bool:
    """Return whether a request repeats a stored one. The selected version may have changed in between."""
    return replace(stored, at_ms=new.at_ms, version=new.version) == new


def switch_to_current_version(txn: Txn, item: Work) -> None:
    if item.reproduces:
        raise Refused(
            Code.INVALID,
            f"work item {item.work!r} reproduces a model, so it must run that model's code; omit --current-code",
        )
    if item.spec.template in txn.state.pinned_templates:
        raise Refused(
            Code.INVALID,
            f"work item {item.work!r} must run the code of its test; omit --current-code, or start a new test",
        )
    if item.spec.version:
        version = choose_version_for_item(txn.state, replace(item.spec, version=""))
        txn.work.change(item.work, spec=replace(item.spec, version=version))


def explain_unlisted_version(state: State, spec: AddWork) -> str:
    """Return why an item cannot run its version any more, or an empty string."""
    if not spec.version or find_project_version_of_job(state, state.template(spec.template), spec.version):
        return ""
    return (
        f"its project no longer lists its code version {spec.version[:12]}; add --current-code to run the selected one"
    )
