"""Which rented machines are this cluster's, which of them nobody knows, and of which types no more are rented."""

from __future__ import annotations

from collections.abc import Collection

from statemachine.settings import Rentals

#: machines of a type that may be awaited, or have failed, before the first one joins
TRIALS = 2
#: how rented machines are called; a cluster's id follows, then digits. Release 0.2.0 has digits alone
STEM = "rented-"


def stem_of(cluster_id: str) -> str:
    """How the names of a cluster's rented machines begin."""
    return f"{STEM}{cluster_id[:8].strip('-')}-"


def may_be_ours(name: str, cluster_id: str) -> bool:
    """Whether a name is one that this cluster gives or, as release 0.2.0, may have given."""
    ours = name.startswith(stem_of(cluster_id)) or (name.startswith(STEM) and name.count("-") == 1)
    return ours and len(name) <= 64 and name.replace("-", "").isalnum() and name.isascii()


def left_alone(rentals: Rentals) -> list[str]:
    """Types of which no machine is rented, because no node joined from the last ones."""
    return sorted(kind for kind, failures in rentals.failures.items() if failures >= TRIALS)


def unknown(rentals: Rentals, machines: Collection[str]) -> list[str]:
    """Machines that the provider has under this cluster's names, and that are not in the log."""
    return [name for name, one in rentals.machines.items() if not one.gone and name not in machines]
