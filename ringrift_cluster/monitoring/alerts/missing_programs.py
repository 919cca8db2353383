"""The alerts for programs that nodes lack or fail to build."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.diagnostics.node_survey import copy_node_as_healthy
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.cluster.pinned_versions import list_pinned_templates_in_use
from statemachine.cluster.reliability import is_node_reliable
from statemachine.conditions import Condition
from statemachine.schema.peers import PeerStatus
from statemachine.state import State
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.project_versions import programs_missing_on_nodes

NO_PROGRAM = AlertKind("no_program", "No node has, or can build, the program of a job template.")
BUILD_FAILING = AlertKind("build_failing", "Some nodes cannot build a project's code, so they get none of its jobs.")


def find_missing_programs(state: State) -> Iterator[AlertCondition]:
    """Report the job templates that no node can run, and the nodes that fail to build code that others can run."""
    if not state.index.lacking:
        return
    build_errors: dict[str, str] = {}
    pinned_names = [pinned.name for pinned in list_pinned_templates_in_use(state)]
    for name in (*state.templates(), *pinned_names):
        missing = programs_missing_on_nodes(state, name)
        obstacles = _find_obstacles_by_node(state, name, missing) if missing else {}
        errors = {node: entry.cause for node, entry in obstacles.items() if entry and entry.code == "program"}
        if errors and None not in obstacles.values():
            cause = f"the job template {name} cannot run on any node"
            yield AlertCondition(NO_PROGRAM.name, cause, detail=next(iter(errors.values())), subject=name)
            continue
        # It is normal that only some machines have the files of a template without a project.
        for node in map(state.peers.__getitem__, errors):
            if name not in node.lacking and is_node_reliable(node) and not node.draining:
                build_errors.setdefault(node.peer, errors[node.peer])
    for name, error in sorted(build_errors.items()):
        remedy = f"repair the node, or run `ringrift-node nodes drain {name}`"
        yield AlertCondition(BUILD_FAILING.name, f"a project's build fails on {name}", remedy, error, node=name)


def _find_obstacles_by_node(state: State, template: str, missing: tuple[str, ...]) -> dict[str, Condition | None]:
    needs = state.needs_of_template(template)
    # An absent node that has never built the code must not hide that all others have failed.
    return {
        name: find_placement_obstacle(copy_node_as_healthy(node), "", needs, (), state.limits, missing)
        for name, node in state.peers.items()
        if node.status is PeerStatus.ALIVE or any(code in (node.programs or ()) for code in missing)
    }
