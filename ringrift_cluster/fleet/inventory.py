"""The machine inventory: computes the changes that an import makes, and matches machines to their nodes."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Mapping
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from ringrift_cluster.config.members import DEFAULT_PORT, format_host_port
from ringrift_cluster.protocol.fleet import ChangedMachine, Fleet, MachineChange, MachineView
from statemachine.nodes import rentals
from statemachine.schema.cluster import Setting, Voters
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.settings import Machine, Rented
from statemachine.state import State

PREFIX = "machine/"
#: Statuses of a machine that is expected to run a node. With any other status, no node is expected.
READY_STATUSES = frozenset({"active", "available", "enabled", "healthy", "ok", "online", "ready", "running", "up"})


def normalize_keyword(text: str) -> str:
    """Normalize the case and punctuation of a keyword, so that `GPU Selfplay` becomes `gpu_selfplay`."""
    return re.sub(r"[\W_]+", "_", unicodedata.normalize("NFKC", text).casefold()).strip("_")


def has_ready_status(machine: Machine) -> bool:
    return normalize_keyword(machine.status) in READY_STATUSES


def is_coordinator(machine: Machine) -> bool:
    """Check whether a machine has the role `coordinator`, which updates skip."""
    return normalize_keyword(machine.role) == "coordinator"


def format_voter_entry(node: str, url: str, raft: str) -> str:
    """Format a voter as a `--cluster` entry, given its HTTP URL and its Raft address."""
    url_parts = urlsplit(url)
    return (
        f"{node}={format_host_port(url_parts.hostname or '', url_parts.port or DEFAULT_PORT)}/{raft.rpartition(':')[2]}"
    )


def format_voter_entries(voters: Voters) -> tuple[str, ...]:
    """Return the `--cluster` entries of all voters."""
    return tuple(format_voter_entry(voter.node, voter.url, voter.raft) for voter in voters.voters)


def mark_for_termination(machine: Machine, reason: str, *, may_lose_files: bool) -> Machine:
    """Return the inventory entry that records an operator's request to terminate a machine."""
    rented = machine.rented or Rented(type=machine.provider)
    return replace(machine, rented=replace(rented, ending=reason, ended_by="operator", may_lose_files=may_lose_files))


def compute_import_changes(
    inventory: Mapping[str, MachineView], imported: Mapping[str, Machine], source: str
) -> list[ChangedMachine]:
    """Return the changes that make the inventory match the machines of a hosts file.

    Machines from other sources are kept. So are the fields that the file does not specify: the host key, the
    installation directory, the rental record, and a price that an operator has set.
    """
    changes = []
    for name, machine in imported.items():
        view = inventory.get(name)
        if view is None:
            changes.append(ChangedMachine(MachineChange(name, machine, 0), "added"))
            continue
        old = view.machine
        priced = old if machine.cents is None and not machine.price_per_hour else machine
        host_key = machine.host_key or old.host_key
        new = replace(machine, host_key=host_key, rented=old.rented, folder=old.folder)
        new = replace(new, cents=priced.cents, price_per_hour=priced.price_per_hour)
        if new != old:
            changes.append(
                ChangedMachine(MachineChange(name, new, view.version), "changed", _diff_machine_fields(old, new))
            )
    for name, view in inventory.items():
        if view.machine.source == source and name not in imported and view.machine.rented is None:
            changes.append(ChangedMachine(MachineChange(name, None, view.version), "removed"))
    return changes


def _diff_machine_fields(old: Machine, new: Machine) -> dict[str, tuple[str, str]]:
    before, after = (msgspec.to_builtins(value) for value in (old, new))
    value_pairs = {name: (before.get(name, ""), after.get(name, "")) for name in before | after}
    return {
        name: (str(old_value), str(new_value))
        for name, (old_value, new_value) in value_pairs.items()
        if old_value != new_value
    }


def should_run_node(machine: Machine) -> bool:
    """Check whether a machine is expected to run a node."""
    return machine.takes_part and has_ready_status(machine)


def build_fleet_view(state: State) -> Fleet:
    """Return all machines with their nodes, and the nodes that match no machine."""
    machines = state.machines()
    nodes_by_machine = dict(_match_machines_to_nodes(machines, state.peers))
    voters = {voter.node for voter in state.voters.voters}
    views = []
    for name, machine in machines.items():
        peer = nodes_by_machine.get(name)
        setting: Setting = state.settings[f"{PREFIX}{name}"]
        views.append(
            MachineView(
                name=name,
                machine=machine,
                version=setting.version,
                node_id=peer.peer if peer else "",
                state=_describe_machine_state(machine, peer),
                release=peer.facts.release if peer else "",
                votes=(peer.peer if peer else name) in voters,
                disconnected=bool(peer and peer.disconnected and peer.status is PeerStatus.ALIVE and not peer.left),
            )
        )
    matched_nodes = {peer.peer for peer in nodes_by_machine.values()}
    return Fleet(views, sorted(set(state.peers) - matched_nodes), rentals.untracked_machines(state.rentals, machines))


def list_machines_without_node(state: State) -> list[str]:
    """Return the machines whose node should run but has not joined or has left. The autoscaler watches rented ones."""
    machines = state.machines()
    names = [name for name, machine in machines.items() if machine.rented is None and should_run_node(machine)]
    nodes = dict(_match_machines_to_nodes(machines, state.peers)) if names else {}
    return [name for name in names if name not in nodes or nodes[name].left]


def _match_machines_to_nodes(machines: Mapping[str, Machine], peers: Mapping[str, Peer]) -> Iterator[tuple[str, Peer]]:
    """Yield each machine's node: the node with the same name, or else the only unmatched node at its address."""
    matched_by_name = {name: peers[name] for name in machines if name in peers}
    yield from matched_by_name.items()
    unmatched_by_address: dict[str, list[Peer]] = {}
    for peer in peers.values():
        if peer.peer not in matched_by_name:
            for address in {urlsplit(peer.address).hostname or "", peer.facts.hostname} - {"", "127.0.0.1", "::1"}:
                unmatched_by_address.setdefault(address, []).append(peer)
    for name, machine in machines.items():
        if name not in matched_by_name:
            addresses = {machine.address, machine.other_address, name} - {""}
            candidates = {peer.peer: peer for address in addresses for peer in unmatched_by_address.get(address, ())}
            if len(candidates) == 1:
                yield name, next(iter(candidates.values()))


def _describe_machine_state(machine: Machine, peer: Peer | None) -> str:
    if peer is None and machine.rented is not None:
        return "being given back" if machine.rented.ending else "being rented"
    if peer is None:
        return "no node" if should_run_node(machine) else "not expected"
    if peer.left or peer.status is not PeerStatus.ALIVE:
        return f"left: {peer.left}" if peer.left else str(peer.status)
    if not should_run_node(machine):
        return "up, not expected"
    return "up, drained" if peer.draining else "up"
