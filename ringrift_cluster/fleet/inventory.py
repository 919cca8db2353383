"""Machines beside reality: what an import changes, and which machine's node is up."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Mapping
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from ringrift_cluster.config.members import DEFAULT_PORT, join_address
from ringrift_cluster.protocol.fleet import ChangedMachine, Fleet, MachineChange, MachineView
from statemachine.feature_levels import as_known_at
from statemachine.nodes import rentals
from statemachine.schema.cluster import Setting, Voters
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.settings import Machine
from statemachine.state import State

PREFIX = "machine/"
#: operators' words for a machine on which a node should be up; any other status says why there is none
READY = frozenset({"active", "available", "enabled", "healthy", "ok", "online", "ready", "running", "up"})


def plain_word(text: str) -> str:
    """A word that has a meaning, however it is typed: `GPU Selfplay` is gpu_selfplay."""
    return re.sub(r"[\W_]+", "_", unicodedata.normalize("NFKC", text).casefold()).strip("_")


def is_ready(machine: Machine) -> bool:
    return plain_word(machine.status) in READY


def is_coordinator(machine: Machine) -> bool:
    """Whether updates leave it out."""
    return plain_word(machine.role) == "coordinator"


def cluster_entry(node: str, url: str, raft: str) -> str:
    """A voter as `--cluster` takes it, from its HTTP URL and its Raft address."""
    place = urlsplit(url)
    return f"{node}={join_address(place.hostname or '', place.port or DEFAULT_PORT)}/{raft.rpartition(':')[2]}"


def cluster_entries(voters: Voters) -> tuple[str, ...]:
    """The list for `--cluster`."""
    return tuple(cluster_entry(voter.node, voter.url, voter.raft) for voter in voters.voters)


def known_at(machine: Machine, level: int) -> Machine:
    """A machine without what a cluster at that feature level cannot keep."""
    return msgspec.convert(as_known_at(machine, level), Machine, from_attributes=True)


def difference(known: Mapping[str, MachineView], found: Mapping[str, Machine], source: str) -> list[ChangedMachine]:
    """What has to change so that the log has what a file says.

    Machines from other sources stay, and so does what the file does not know of one: its host key, its directory, that
    it is rented, and a price that somebody has set.
    """
    changes = []
    for name, wanted in found.items():
        view = known.get(name)
        if view is None:
            changes.append(ChangedMachine(MachineChange(name, wanted, 0), "added"))
            continue
        old = view.machine
        cents = old.cents if wanted.cents is None else wanted.cents
        host_key = wanted.host_key or old.host_key
        new = replace(wanted, host_key=host_key, rented=old.rented, folder=old.folder, cents=cents)
        if new != old:
            changes.append(ChangedMachine(MachineChange(name, new, view.version), "changed", _fields(old, new)))
    for name, view in known.items():
        if view.machine.source == source and name not in found and view.machine.rented is None:
            changes.append(ChangedMachine(MachineChange(name, None, view.version), "removed"))
    return changes


def _fields(old: Machine, new: Machine) -> dict[str, tuple[str, str]]:
    before, after = (msgspec.to_builtins(value) for value in (old, new))
    both = {name: (before.get(name, ""), after.get(name, "")) for name in before | after}
    return {name: (str(was), str(now)) for name, (was, now) in both.items() if was != now}


def is_expected(machine: Machine) -> bool:
    """Whether a node should be up there."""
    return machine.takes_part and is_ready(machine)


def fleet(state: State) -> Fleet:
    """All machines with their nodes, and the nodes that no machine is known for."""
    machines = state.machines()
    found = dict(_pairs(machines, state.peers))
    voters = {voter.node for voter in state.voters.voters}
    views = []
    for name, machine in machines.items():
        peer = found.get(name)
        row: Setting = state.settings[f"{PREFIX}{name}"]
        views.append(
            MachineView(
                name=name,
                machine=machine,
                version=row.version,
                node_id=peer.peer if peer else "",
                state=_state_of(machine, peer),
                release=peer.facts.release if peer else "",
                votes=(peer.peer if peer else name) in voters,
            )
        )
    taken = {peer.peer for peer in found.values()}
    return Fleet(views, sorted(set(state.peers) - taken), rentals.unknown(state.rentals, machines))


def _pairs(machines: Mapping[str, Machine], peers: Mapping[str, Peer]) -> Iterator[tuple[str, Peer]]:
    """Each machine's node: the one of its name, else the only one that no other machine has at its address."""
    named = {name: peers[name] for name in machines if name in peers}
    yield from named.items()
    rest: dict[str, list[Peer]] = {}
    for peer in peers.values():
        if peer.peer not in named:
            for place in {urlsplit(peer.address).hostname or "", peer.facts.hostname} - {"", "127.0.0.1", "::1"}:
                rest.setdefault(place, []).append(peer)
    for name, machine in machines.items():
        if name not in named:
            places = {machine.address, machine.other_address, name} - {""}
            there = {peer.peer: peer for place in places for peer in rest.get(place, ())}
            if len(there) == 1:
                yield name, next(iter(there.values()))


def _state_of(machine: Machine, peer: Peer | None) -> str:
    if peer is None and machine.rented is not None:
        return "being given back" if machine.rented.ending else "being rented"
    if peer is None:
        return "no node" if is_expected(machine) else "not expected"
    if peer.left or peer.status is not PeerStatus.ALIVE:
        return f"left: {peer.left}" if peer.left else str(peer.status)
    if not is_expected(machine):
        return "up, not expected"
    return "up, drained" if peer.draining else "up"
