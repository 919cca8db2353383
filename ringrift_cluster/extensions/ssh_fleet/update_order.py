"""Plans a rolling update: which machines are skipped, and the order of the others."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from ringrift_cluster.fleet.inventory import has_ready_status, is_coordinator
from ringrift_cluster.protocol.fleet import Fleet, MachineView


@dataclass(frozen=True)
class RolloutOrder:
    """The order of a rolling update: the followers in parallel, then the voters one at a time as listed."""

    followers: tuple[str, ...]
    voters: tuple[str, ...]
    #: Machines that are skipped, with the reason for each.
    skipped: Mapping[str, str] = field(default_factory=dict)
    #: Whether all nodes stop together instead; see `workflows.offline_upgrade`.
    is_offline: bool = False


def plan_rolling_update(
    fleet: Fleet, leader: str | None, only: Collection[str] = (), skip: Collection[str] = ()
) -> RolloutOrder:
    """Plan a rolling update. The leader is updated last, so that leadership changes only once."""
    reasons = {view.name: _find_reason_to_skip_machine(view, only, skip) for view in fleet.machines}
    chosen = [view for view in fleet.machines if not reasons[view.name]]
    voters = sorted((view for view in chosen if view.votes), key=lambda view: (view.node_id == leader, view.name))
    unknown = dict.fromkeys(fleet.unknown, "no inventory entry; import the hosts file or run `fleet install`")
    skipped = {name: reason for name, reason in {**reasons, **unknown}.items() if reason and (not only or name in only)}
    return RolloutOrder(
        followers=tuple(view.name for view in chosen if not view.votes),
        voters=tuple(view.name for view in voters),
        skipped=skipped,
    )


def _find_reason_to_skip_machine(view: MachineView, only: Collection[str], skip: Collection[str]) -> str:
    machine = view.machine
    if only and view.name not in only:
        return "not selected by --only"
    if view.name in skip:
        return "excluded by --skip"
    if is_coordinator(machine):
        return "the machine is a coordinator"
    if not has_ready_status(machine):
        return f"the machine's status is {machine.status}"
    if not machine.takes_part:
        return "the machine is not expected to run a node"
    if not machine.address:
        return "the machine has no address"
    if machine.rented is not None and machine.rented.ending:
        return "the machine is being terminated"
    return ""


def find_unknown_machine_names(fleet: Fleet, names: Collection[str]) -> list[str]:
    """Return the names that do not match any machine in the inventory."""
    return sorted(set(names) - {view.name for view in fleet.machines})
