"""Warns about the requirements of stages that no current node meets, or that have no effect."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from ringrift_cluster.projects.manifest import PLAY, SHOW
from ringrift_cluster.projects.requirements import (
    list_idle_nodes,
)
from ringrift_cluster.scheduler.shortfalls import (
    find_closest_shortfall,
)
from statemachine.schema.peers import Peer
from statemachine.settings import Limits
from statemachine.types import Needs
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.gang_members import iter_gang_pools_of_node


def list_stage_names(names: Iterable[str]) -> str:
    """Format stage names as they appear in ringrift.toml, without duplicates."""
    return ", ".join(f"[{name}]" for name in dict.fromkeys(names))


def describe_unmet_requirements(needs_by_stage: Iterable[tuple[str, Needs]], peers: Sequence[Peer]) -> list[str]:
    """Return a warning for each reason that no current node can run a stage."""
    nodes = list_idle_nodes(peers)
    stages_by_shortage: dict[str, list[str]] = {}
    for stage, needs in needs_by_stage:
        is_queued = stage not in (SHOW, PLAY)
        if is_queued and (shortage := _describe_shortage(nodes, stage, needs)):
            stages_by_shortage.setdefault(shortage, []).append(stage)
    return [
        f"no current node can run {list_stage_names(stages)}: {shortage}; these jobs wait until a suitable node joins "
        "or the autoscaler launches one"
        for shortage, stages in stages_by_shortage.items()
    ]


def _describe_shortage(nodes: Sequence[Peer], stage: str, needs: Needs) -> str:
    """Describe what the closest node lacks for a stage, or return an empty string if enough nodes are suitable."""
    if not nodes:
        return "no node accepts jobs"
    if needs.gpus and not any(node.facts.gpus for node in nodes):
        return "none has a GPU"
    suitable_nodes = [node for node in nodes if not find_placement_obstacle(node, stage, needs, (), Limits())]
    if not suitable_nodes:
        return find_closest_shortfall(nodes, stage, needs, Limits()).sentence
    pool_sizes = Counter(pool for node in suitable_nodes for pool, _ in iter_gang_pools_of_node(node, needs))
    largest_size = max(pool_sizes.values(), default=0)
    if needs.nodes > max(largest_size, 1):
        return f"a gang needs {needs.nodes} suitable nodes on one gang network, but the largest has {largest_size}"
    return ""
