"""Lists what the deletion of a config, project, template or sweep would remove."""

from __future__ import annotations

from collections.abc import Iterable

from executors.text.suggestions import known_names_hint
from ringrift_cluster.operations.lookups import resolve_config_filter
from ringrift_cluster.protocol.deletions import Deletion
from ringrift_cluster.protocol.problems import Problem
from statemachine.deletion.resources import plan_deletion
from statemachine.errors import Code, Refused
from statemachine.state import State


def build_dry_run(state: State, kind: str, name: str, *, stop: bool) -> Deletion:
    try:
        plan = plan_deletion(state, f"{kind}/{name}", stop=stop)
    except Refused as refused:
        hint = known_names_hint(name, _list_names(state, kind)) if refused.code is Code.NOT_FOUND else ""
        raise Problem(refused.code, refused.detail + hint) from None
    return Deletion(plan.resource, False, plan.contents, plan.obstacles, plan.is_running, plan.confirmation)


def _list_names(state: State, kind: str) -> Iterable[str]:
    if kind == "config":
        return resolve_config_filter(state, "")
    if kind == "sweep":
        return state.index.line_ends
    return state.projects() if kind == "project" else state.templates()
