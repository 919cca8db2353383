"""Identifies this cluster's rented machines, untracked machines, and machine types that are no longer launched."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection

from statemachine.settings.autoscaling import MachineTypeRecord, Rentals
from statemachine.settings.machines import RENTED_NAME_PREFIX
from statemachine.state import State

#: Maximum number of machines of one type that may be starting or have failed before the first one proves that it works.
MAX_TRIAL_MACHINES = 2
#: Name prefix of rented machines, followed by the cluster ID and digits. Release 0.2.0 omits the cluster ID.
#: Copies of the Slurm provider import this name.
STEM = RENTED_NAME_PREFIX
#: Matches the names that the autoscaler generates. Price histories also have the names that operators chose, such as
#: `rented-vast-21480375`, and the autoscaler must not take charge of those nodes.
_GENERATED_NAME = re.compile(rf"(?P<prefix>{STEM}[0-9a-f]{{8}}-)[0-9a-f]{{8}}")


def machine_name_prefix(cluster_id: str) -> str:
    """Return the name prefix of a cluster's rented machines."""
    return f"{STEM}{cluster_id[:8].strip('-')}-"


def machine_name_prefixes_before_restore(state: State, cluster_id: str) -> tuple[str, ...]:
    """Return the name prefixes that this cluster gave its machines before it was restored or recovered.

    Below feature level 5 the earlier IDs are not recorded, and only the names of known machines reveal them. Price
    histories keep those names for days after the machines are gone.
    """
    rented_names = {name for name, machine in state.machines().items() if machine.rented is not None}
    matches = map(_GENERATED_NAME.fullmatch, {*rented_names, *state.rentals.machines, *state.prices})
    prefixes = {match["prefix"] for match in matches if match is not None}
    prefixes.update(map(machine_name_prefix, state.cluster.earlier_ids or ()))
    return tuple(sorted(prefixes - {machine_name_prefix(cluster_id)}))


def matches_cluster_machine_name_format(name: str, cluster_id: str, earlier_prefixes: tuple[str, ...] = ()) -> bool:
    """Return whether this cluster could have assigned a machine name, in the current or the 0.2.0 format."""
    prefixes = (machine_name_prefix(cluster_id), *earlier_prefixes)
    has_prefix = name.startswith(prefixes) or (name.startswith(STEM) and name.count("-") == 1)
    return has_prefix and len(name) <= 64 and name.replace("-", "").isalnum() and name.isascii()


def suspended_machine_types(rentals: Rentals) -> list[str]:
    """Return the machine types that are no longer launched because their most recent machines never joined."""
    return sorted(kind for kind, failures in rentals.failures.items() if failures >= MAX_TRIAL_MACHINES)


def programs_failing_on_machine_type(record: MachineTypeRecord) -> list[str]:
    """Return the programs for which a machine type is not launched, because its latest machines did not run them."""
    counts = Counter(failure.program for failure in record.failures)
    return sorted(program for program, count in counts.items() if count >= MAX_TRIAL_MACHINES)


def reset_machine_type_record(record: MachineTypeRecord) -> MachineTypeRecord:
    """Return a type's record without the evidence. The machines that supplied the evidence are not judged again."""
    launch_times = [report.launched_ms for report in record.reports]
    launch_times += [failure.launched_ms for failure in record.failures]
    ignored_before_ms = max(launch_times) + 1 if launch_times else record.ignored_before_ms
    return MachineTypeRecord(record.offered, ignored_before_ms=ignored_before_ms)


def untracked_machines(rentals: Rentals, machines: Collection[str]) -> list[str]:
    """Return the machines that the provider lists under this cluster's names but that are not in `machines`."""
    return [name for name, machine in rentals.machines.items() if not machine.gone and name not in machines]
