"""Pins a job template and its code version, so that later changes to the settings do not affect a test's work items.

The pinned copy has its own name, which `State.template` resolves. The scheduler, the autoscaler and the agents
therefore treat it like any other template.
"""

from __future__ import annotations

import hashlib

from statemachine.commands.plans import PinTemplate
from statemachine.errors import Code, Refused
from statemachine.schema.conditions import PinnedTemplate
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work import project_versions

#: Number of hex digits of the fingerprint in the name of a pinned template.
FINGERPRINT_LENGTH = 12


def build_pinned_template(state: State, name: str, config: str, version: str = "") -> PinnedTemplate | None:
    """Return a copy of the setting template/`name`, or None if the setting does not exist.

    The copy runs `version`, or by default the version that a new job of `config` would run.
    """
    setting = state.settings.get(f"template/{name}")
    if setting is None:
        return None
    template = state.template(name)
    version = version or project_versions.version_for_new_job(state, template, config) or ""
    fingerprint = hashlib.sha256(f"{version} {setting.value}".encode()).hexdigest()[:FINGERPRINT_LENGTH]
    listed_version = project_versions.find_project_version_of_job(state, template, version)
    revision = listed_version.revision() if listed_version is not None else ""
    pinned_name = f"{name}@{fingerprint}"
    if pinned_name not in state.pinned_templates:
        # A copy from before `VOTER_SECRETS` is named after its text with the values, and its tests must continue.
        content = (name, setting.value, version)
        copies = state.pinned_templates.values()
        pinned_name = min(
            (row.name for row in copies if (row.source, row.value, row.version) == content), default=pinned_name
        )
    return PinnedTemplate(pinned_name, name, setting.value, version, revision)


def pin_template(txn: Txn, name: str, config: str, version: str = "") -> str:
    """Store a copy of a template and return the name of the copy. Return `name` if there is no such setting."""
    if version and project_versions.find_project_version_of_job(txn.state, txn.state.template(name), version) is None:
        raise Refused(
            Code.INVALID,
            f"template/{name} cannot run code version {version[:12]}; choose a version that its project lists",
        )
    pinned = build_pinned_template(txn.state, name, config, version)
    if pinned is None:
        return name
    if pinned.name not in txn.pinned_templates.rows:
        txn.pinned_templates.put(pinned.name, pinned)
    return pinned.name


@handles(PinTemplate)
def pin_template_for_work_item(txn: Txn, cmd: PinTemplate) -> str:
    return pin_template(txn, cmd.template, cmd.config, cmd.version)


def get_source_template_name(state: State, name: str) -> str:
    """Return the name of the template that a pinned template was copied from, or `name` if it is not pinned."""
    pinned = state.pinned_templates.get(name)
    return pinned.source if pinned is not None else name


def find_unlisted_pinned_version(state: State, name: str) -> str:
    """Return the code version of a pinned template if its project no longer lists that version, and otherwise ""."""
    pinned = state.pinned_templates.get(name)
    if pinned is None or project_versions.find_project_version_of_job(state, state.template(name), pinned.version):
        return ""
    return pinned.version
