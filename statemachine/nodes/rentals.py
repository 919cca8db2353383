"""Identifies this cluster's rented machines, untracked machines, and machine types that are no longer launched."""

from __future__ import annotations

from collections.abc import Collection

from statemachine.settings import Rentals

#: Maximum number of machines of one type that may be starting or have failed before the first one joins.
MAX_TRIAL_MACHINES = 2
#: Name prefix of rented machines, followed by the cluster ID and digits. Release 0.2.0 omits the cluster ID.
STEM = "rented-"


def machine_name_prefix(cluster_id: str) -> str:
    """Return the name prefix of a cluster's rented machines."""
    return f"{STEM}{cluster_id[:8].strip('-')}-"


def may_be_ours(name: str, cluster_id: str) -> bool:
    """Return whether this cluster could have assigned a machine name, in the current or the 0.2.0 format."""
    has_prefix = name.startswith(machine_name_prefix(cluster_id)) or (name.startswith(STEM) and name.count("-") == 1)
    return has_prefix and len(name) <= 64 and name.replace("-", "").isalnum() and name.isascii()


def suspended_machine_types(rentals: Rentals) -> list[str]:
    """Return the machine types that are no longer launched because their most recent machines never joined."""
    return sorted(kind for kind, failures in rentals.failures.items() if failures >= MAX_TRIAL_MACHINES)


def untracked_machines(rentals: Rentals, machines: Collection[str]) -> list[str]:
    """Return the machines that the provider lists under this cluster's names but that are not in `machines`."""
    return [name for name, machine in rentals.machines.items() if not machine.gone and name not in machines]
