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
from statemachine.work.project_versions import programs_missing_on_nodes, versions_in_use

NO_PROGRAM = AlertKind("no_program", "No node has, or can build, the program of a job template.")
BUILD_FAILING = AlertKind("build_failing", "Some nodes cannot build a project's code, so they get none of its jobs.")
_ROLLBACK = "repair the nodes, or run `ringrift-node projects update` or `projects use previous`"


def find_missing_programs(state: State) -> Iterator[AlertCondition]:
    """Report the job templates that no node can run, and the nodes that fail to build code that others can run."""
    if not state.index.lacking:
        return
    reported_programs: set[str] = set()
    pinned_names = [pinned.name for pinned in list_pinned_templates_in_use(state)]
    for name in (*state.templates(), *pinned_names):
        missing = programs_missing_on_nodes(state, name)
        obstacles = _find_obstacles_by_node(state, name, missing) if missing else {}
        errors = [entry.cause for entry in obstacles.values() if entry and entry.code == "program"]
        if errors and None not in obstacles.values():
            reported_programs.update(missing)
            cause = f"the job template {name} cannot run on any node"
            remedy = _ROLLBACK if set(missing) - {name} else ""
            yield AlertCondition(NO_PROGRAM.name, cause, remedy, errors[0], subject=name)
    yield from _find_failed_builds(state, reported_programs)


def _find_failed_builds(state: State, reported_programs: set[str]) -> Iterator[AlertCondition]:
    """Report the nodes in service that cannot build a version which is selected, or which any work needs."""
    used_versions = versions_in_use(state)
    for project_name, project in sorted(state.projects().items()):
        versions = {entry.digest for entry in project.versions} & {project.selected, *used_versions} - reported_programs
        errors = {
            node: state.peers[node].lacking[version]
            for version in sorted(versions)
            for node in state.index.lacking.get(version, ())
            if is_node_reliable(state.peers[node]) and not state.peers[node].draining
        }
        for node, error in sorted(errors.items()):
            cause = f"no job of project {project_name} runs on {node}, because the build fails there"
            remedy = (
                "correct the cause on the node or in the project, or stop the machine; "
                f"`ringrift-node projects versions {project_name}` shows the error of each node"
            )
            yield AlertCondition(BUILD_FAILING.name, cause, remedy, error.rstrip("."), scope=project_name, node=node)


def _find_obstacles_by_node(state: State, template: str, missing: tuple[str, ...]) -> dict[str, Condition | None]:
    needs = state.needs_of_template(template)
    # An absent node that has never built the code must not hide that all others have failed.
    return {
        name: find_placement_obstacle(copy_node_as_healthy(node), "", needs, (), state.limits, missing)
        for name, node in state.peers.items()
        if node.status is PeerStatus.ALIVE or any(code in (node.programs or ()) for code in missing)
    }
