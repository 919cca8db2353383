"""Divides the nodes of one device type into groups of similar self-play speed, each with its own timing.

All CPU nodes have the same device type, and the cores beside a GPU can limit that GPU. With one timing for such nodes,
a slow node would get jobs that last many times too long, and the differences in speed would look like start-up.

The first group of a device type has the name of that type, so a uniform fleet has one timing per device type.
"""

from __future__ import annotations

from itertools import count

from msgspec.structs import replace

from statemachine.accounting.durations import MAX_DEVIATION_PERCENT, measure_deviation_percent
from statemachine.schema.peers import PeerStatus
from statemachine.schema.timings import JobSample, PipelineTimings
from statemachine.state import State


def find_own_group(row: PipelineTimings, device: str, node: str) -> str | None:
    """Return the group in which a node's device was measured, or None if there is no such measurement."""
    group = row.speed_groups.get(device, {}).get(node) if row.speed_groups else None
    return group if group in row.selfplay else None


def find_group(row: PipelineTimings, device: str, node: str) -> str:
    """Return the key of the timing for a node's device. A new node is assumed to be like another of its type."""
    group_by_node = row.speed_groups.get(device, {}) if row.speed_groups else {}
    return group_by_node.get(node) or next(iter(group_by_node.values()), device)


def assign_node_to_group(
    state: State, row: PipelineTimings, device: str, node: str, sample: JobSample
) -> PipelineTimings:
    """Put a node into a group whose timing fits the node's latest job. The caller adds the job to that timing."""
    own_group = find_own_group(row, device, node)
    if own_group and measure_deviation_percent(row.selfplay[own_group], sample) <= MAX_DEVIATION_PERCENT:
        return row
    groups = row.speed_groups or {}
    group_by_node = groups.get(device, {}) | {node: _choose_group(row, device, node, sample)}
    if own_group and group_by_node[node] != own_group and _may_have_surplus_nodes(state, row.config):
        # The program may have changed. Idle nodes would keep the old speed, and so never seem to be needed.
        group_by_node = {
            name: group for name, group in group_by_node.items() if group != own_group or state.index.live_jobs_of(name)
        }
    groups = groups | {device: dict(sorted(group_by_node.items()))}
    # A node that replaces an equally fast node inherits its timing, so the departed nodes are removed last.
    return forget_departed_nodes(state, _replace_groups(row, dict(sorted(groups.items()))))


def _may_have_surplus_nodes(state: State, key: str) -> bool:
    row = state.sizes.get(state.find_owner_of_sizes(key))
    return row is not None and row.sizes.usable_jobs > 0


def _choose_group(row: PipelineTimings, device: str, node: str, sample: JobSample) -> str:
    group_by_node = (row.speed_groups or {}).get(device, {})
    other_groups = {group for name, group in group_by_node.items() if name != node and group in row.selfplay}
    deviations = sorted((measure_deviation_percent(row.selfplay[group], sample), group) for group in other_groups)
    if deviations and deviations[0][0] <= MAX_DEVIATION_PERCENT:
        return deviations[0][1]
    # A node that is alone in its group keeps the group's measurements, because one unusual job proves little.
    own_group = group_by_node.get(node, device)
    if own_group not in other_groups:
        return own_group
    used_names = set(group_by_node.values())
    names = (f"{device} #{number}" for number in count(2))
    return next(name for name in names if name not in used_names)


def forget_departed_nodes(state: State, row: PipelineTimings) -> PipelineTimings:
    """Remove the dead and the removed nodes from their groups, unless no other node has been measured yet."""
    groups: dict[str, dict[str, str]] = {}
    for device, group_by_node in (row.speed_groups or {}).items():
        for name, group in group_by_node.items():
            if name in state.peers and state.peers[name].status is not PeerStatus.DEAD:
                groups.setdefault(device, {})[name] = group
    return _replace_groups(row, groups) if groups else row


def forget_node(row: PipelineTimings, node: str) -> PipelineTimings:
    """Remove a node from its groups, so that no job is sized by a timing that only this node has produced."""
    if not row.speed_groups:
        return row
    groups = {
        device: {name: group for name, group in group_by_node.items() if name != node}
        for device, group_by_node in row.speed_groups.items()
    }
    return _replace_groups(row, {device: group_by_node for device, group_by_node in groups.items() if group_by_node})


def _replace_groups(row: PipelineTimings, groups: dict[str, dict[str, str]]) -> PipelineTimings:
    """Store new groups, and delete the timings of the groups that have lost their last node."""
    empty_groups = _collect_group_names(row.speed_groups or {}) - _collect_group_names(groups)
    timings = {group: timing for group, timing in row.selfplay.items() if group not in empty_groups}
    return replace(row, selfplay=timings, speed_groups=groups)


def _collect_group_names(groups: dict[str, dict[str, str]]) -> set[str]:
    return {group for group_by_node in groups.values() for group in group_by_node.values()}
