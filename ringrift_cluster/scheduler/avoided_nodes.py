"""Decides which nodes a work item avoids because jobs have failed to start there, have failed or were too late.

After one failure to start, a node ranks last. That is not enough in a busy cluster, where it is the only node with
free capacity, so after repeated failures the node is suspended: items wait for the other nodes. No node is suspended if
the other nodes could not run the item, or if they are the minority, because the cause is then unlikely to be the nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from ringrift_cluster.scheduler.failing_sweeps import find_nodes_that_fail_sweep
from statemachine.commands.work import AddWork
from statemachine.jobs import late_nodes, program_failures, start_failures
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import ANY_WORK_TYPE, Peer, StartFailures
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.gang_members import GangNodePool, iter_gang_pools_of_node, list_jobs_since_manual_retry
from statemachine.work.project_versions import identify_program, programs_missing_on_nodes


class AvoidedNodes(NamedTuple):
    """The nodes that the items of one work type, config, template and resource requirements avoid."""

    #: The number of consecutive start failures of each node that ranks last. A recently lost race counts as one.
    failure_counts: Mapping[str, int]
    #: The nodes that get no such item now, each with the failures that are the reason.
    suspended: Mapping[str, StartFailures]
    #: The nodes that get no such item now because its program keeps failing there, each with the reason.
    failing: Mapping[str, str]


def find_avoided_nodes(state: State, spec: AddWork, schedulable: Mapping[str, Peer]) -> AvoidedNodes:
    """Return the nodes among `schedulable` that a work item avoids."""
    failure_counts: dict[str, int] = {}
    suspended: dict[str, StartFailures] = {}
    work_types = (spec.work_type, ANY_WORK_TYPE)
    failing_nodes: set[str] = set()
    for work_type in work_types:
        failing_nodes.update(state.index.start_failures.get(work_type, ()))
    for name in failing_nodes & schedulable.keys():
        for failures in start_failures.list_active_start_failures(state.peers[name], state.now_ms):
            if failures.work_type not in work_types:
                continue
            failure_counts[name] = max(failure_counts.get(name, 0), failures.count)
            if state.now_ms < start_failures.node_backoff_end_ms(failures):
                suspended[name] = failures
    for name in state.index.with_lost_races & schedulable.keys():
        if state.now_ms < late_nodes.find_avoidance_end_ms(state.peers[name], spec.work_type):
            failure_counts.setdefault(name, 1)
    if suspended and not _can_enough_other_nodes_run_item(state, spec, schedulable, suspended):
        suspended = {}
    failing = _find_failing_nodes(state, spec, schedulable, suspended) | find_nodes_that_fail_sweep(state, spec)
    return AvoidedNodes(failure_counts, suspended, failing)


def _find_failing_nodes(
    state: State, spec: AddWork, schedulable: Mapping[str, Peer], suspended: Collection[str]
) -> dict[str, str]:
    if not state.index.program_failures:
        return {}
    series = program_failures.find_nodes_where_program_keeps_failing(state, identify_program(state, spec))
    failing = {
        name: f"the program's last {failures.count} jobs there have failed, most recently for {failures.work}"
        for name, failures in series.items()
        if name in schedulable
    }
    return (
        failing
        if failing and _can_enough_other_nodes_run_item(state, spec, schedulable, {*failing, *suspended})
        else {}
    )


def find_nodes_where_item_failed(state: State, item: Work) -> set[str]:
    """Return the nodes that rank after the others because the item has failed on them, in whichever phase."""
    jobs = list_jobs_since_manual_retry(state.jobs, item)
    return {*item.failed_on, *(job.peer for job in jobs if job.actual is Actual.FAILED or _missed_start(state, job))}


def _missed_start(state: State, job: Job) -> bool:
    """A node that lacks an input is not blamed for a missed start, so only the item can learn from it."""
    waited_ms = job.finished_at_ms - job.granted_at_ms
    return not job.started_at_ms and not job.input_transfer and waited_ms >= state.timing.start_within_ms


def _can_enough_other_nodes_run_item(
    state: State, spec: AddWork, schedulable: Mapping[str, Peer], suspended: Collection[str]
) -> bool:
    """Return whether the other nodes could run an item if idle, and are at least half of the nodes that could."""
    needs = state.resource_needs(spec)
    missing_programs = programs_missing_on_nodes(state, spec.template, spec.config, spec.version)

    def list_suitable_pools(peer: Peer) -> list[GangNodePool]:
        pools = iter_gang_pools_of_node(peer, needs) if needs.nodes > 1 else [(GangNodePool("", ""), peer)]
        return [
            pool
            for pool, pool_peer in pools
            if find_placement_obstacle(pool_peer, spec.work_type, needs, (), state.limits, missing_programs) is None
        ]

    suspended_count = sum(bool(list_suitable_pools(schedulable[name])) for name in suspended)
    other_count = 0
    pool_sizes: Counter[GangNodePool] = Counter()
    for name, peer in schedulable.items():
        if name in suspended:
            continue
        pools = list_suitable_pools(peer)
        if not pools:
            continue
        other_count += 1
        pool_sizes.update(pools)
        if other_count >= suspended_count and max(pool_sizes.values()) >= needs.nodes:
            return True
    return False
