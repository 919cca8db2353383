"""Finds the nodes on which a work item has run out of shared memory. The item is not rerun on them.

The size of /dev/shm is fixed when a container starts, so a node is tried again after it has restarted.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from statemachine.feature_levels import SHARED_MEMORY_FAILURES
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.eligibility import find_node_obstacle
from statemachine.work.gang_members import GangNodePool, iter_gang_pools_of_node, list_failed_jobs_since_manual_retry
from statemachine.work.project_versions import programs_missing_on_nodes

#: The error class of a program that ran out of shared memory.
SHARED_MEMORY = "shared_memory"


def find_nodes_short_of_shared_memory(state: State, item: Work) -> set[str]:
    """Return the nodes on which an item has run out of shared memory since its last manual retry and their restart."""
    if item.grants == item.grants_before or not state.cluster.supports(SHARED_MEMORY_FAILURES):
        return set()
    return {
        job.peer
        for job in list_failed_jobs_since_manual_retry(state.jobs, item)
        if job.error_class == SHARED_MEMORY and _get_incarnation(state, job.peer) == job.incarnation
    }


def _get_incarnation(state: State, name: str) -> int | None:
    return state.peers[name].incarnation if name in state.peers else None


def can_remaining_nodes_run_item(state: State, item: Work) -> bool:
    """Return whether enough nodes could run an item once they are idle, apart from those short of shared memory."""
    spec = item.spec
    needs = state.resource_needs(spec)
    missing_programs = programs_missing_on_nodes(state, spec.template, spec.config, spec.version)
    excluded_nodes = find_nodes_short_of_shared_memory(state, item)
    suitable_counts: Counter[GangNodePool | None] = Counter()
    for name, peer in state.peers.items():
        if name in excluded_nodes or peer.status is PeerStatus.DEAD:
            continue
        # Missed heartbeats and a quarantine pass, so the item can wait for such a node.
        recovered_peer = replace(peer, status=PeerStatus.ALIVE, disconnected=False, held_until_ms=0)
        pools = iter_gang_pools_of_node(recovered_peer, needs) if needs.nodes > 1 else [(None, recovered_peer)]
        for pool, member in pools:
            if find_node_obstacle(member, spec.work_type, needs, (), state.limits, missing_programs) is None:
                suitable_counts[pool] += 1
    return max(suitable_counts.values(), default=0) >= needs.nodes
