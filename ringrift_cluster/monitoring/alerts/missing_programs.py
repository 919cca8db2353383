"""The alerts for programs that nodes lack or fail to build."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.diagnostics.node_survey import copy_node_as_healthy
from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.cluster.pinned_versions import list_pinned_templates_in_use
from statemachine.cluster.reliability import is_node_reliable
from statemachine.conditions import Condition
from statemachine.query_results import Alarm
from statemachine.schema.peers import PeerStatus
from statemachine.state import State
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.project_versions import programs_missing_on_nodes

NO_PROGRAM = AlertKind("no_program", "No node has, or can build, the program of a job template.")
BUILD_FAILING = AlertKind("build_failing", "Some nodes cannot build a project's code, so they get none of its jobs.")


def find_missing_program_alerts(state: State) -> Iterator[Alarm]:
    """Report the job templates that no node can run, and the nodes that fail to build code that others can run."""
    if not state.index.lacking:
        return
    unrunnable = []
    build_errors: dict[str, str] = {}
    pinned_names = [pinned.name for pinned in list_pinned_templates_in_use(state)]
    for name in (*state.templates(), *pinned_names):
        missing = programs_missing_on_nodes(state, name)
        obstacles = _find_obstacles_by_node(state, name, missing) if missing else {}
        errors = {node: entry.cause for node, entry in obstacles.items() if entry and entry.code == "program"}
        if errors and None not in obstacles.values():
            unrunnable.append((name, next(iter(errors.values()))))
            continue
        # It is normal that only some machines have the files of a template without a project.
        for node in map(state.peers.__getitem__, errors):
            if name not in node.lacking and is_node_reliable(node) and not node.draining:
                build_errors.setdefault(node.peer, errors[node.peer])
    if unrunnable:
        name, reason = unrunnable[0]
        noun = "template" if len(unrunnable) == 1 else "templates"
        text = f"{len(unrunnable)} job {noun} cannot run on any node, starting with {name}"
        yield NO_PROGRAM.build_alert(len(unrunnable), text, f": {reason}")
    if build_errors:
        first, *others = sorted(build_errors)
        headline = f"a project's build fails on {first}{format_other_nodes(others)}"
        details = f": {build_errors[first]}; repair the node, or run `ringrift-node nodes drain {first}`"
        yield BUILD_FAILING.build_alert(len(build_errors), headline, details, faulty_node=first)


def _find_obstacles_by_node(state: State, template: str, missing: tuple[str, ...]) -> dict[str, Condition | None]:
    needs = state.needs_of_template(template)
    # An absent node that has never built the code must not hide that all others have failed.
    return {
        name: find_placement_obstacle(copy_node_as_healthy(node), "", needs, (), state.limits, missing)
        for name, node in state.peers.items()
        if node.status is PeerStatus.ALIVE or any(code in (node.programs or ()) for code in missing)
    }
