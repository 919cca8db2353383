"""The SSH host keys that the operator has accepted, saved before any login so that no failure loses them.

The inventory can record a key only while the cluster runs, and a restored backup brings back the old keys.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from executors.storage.durable_files import write_atomically
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from statemachine.errors import UNDECODABLE


class AcceptedHostKey(msgspec.Struct, frozen=True):
    key: str
    #: The inventory values that the key overrides. An empty string stands for a machine without a recorded key.
    replaces: frozenset[str]


def _identify_machine(target: NamedMachine) -> str:
    return f"{target.name}={target.machine.address}:{target.machine.port}"


@dataclass(frozen=True)
class AcceptedHostKeys:
    """The file with the accepted keys."""

    path: Path

    def apply_to(self, targets: Sequence[NamedMachine]) -> list[NamedMachine]:
        """Return the machines, with each missing or outdated host key replaced by the accepted key."""
        entries = self._read_entries()
        machines = []
        for target in targets:
            entry = entries.get(_identify_machine(target))
            is_outdated = entry is not None and target.machine.host_key in entry.replaces
            machines.append(target.with_host_key(entry.key) if entry and is_outdated else target)
        return machines

    def save_key(self, target: NamedMachine, key: str) -> None:
        """Save a key that replaces the one in `target`. Raises OSError."""
        entries = self._read_entries()
        replaced_keys = {target.machine.host_key}
        if earlier := entries.get(_identify_machine(target)):
            replaced_keys |= {earlier.key, *earlier.replaces}
        entries[_identify_machine(target)] = AcceptedHostKey(key, frozenset(replaced_keys - {key}))
        self._write_entries(entries)

    def mark_as_recorded(self, targets: Collection[NamedMachine]) -> None:
        """Note that the inventory has these machines. Raises OSError.

        If one is removed from the inventory later, a new machine with its name and address is unknown again.
        """
        entries = self._read_entries()
        remaining = dict(entries)
        for identity in entries.keys() & set(map(_identify_machine, targets)):
            entry = remaining.pop(identity)
            if replaced_keys := entry.replaces - {""}:
                remaining[identity] = AcceptedHostKey(entry.key, replaced_keys)
        if remaining != entries:
            self._write_entries(remaining)

    def _read_entries(self) -> dict[str, AcceptedHostKey]:
        try:
            return msgspec.json.decode(self.path.read_bytes(), type=dict[str, AcceptedHostKey])
        except (OSError, *UNDECODABLE):
            return {}  # The operator is asked again.

    def _write_entries(self, entries: dict[str, AcceptedHostKey]) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_atomically(self.path, msgspec.json.encode(entries), mode=0o600)
