"""Patches that each revert one fix, to show that the simulation detects the fault. The product has no such switches."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from tests.simulation.cluster.reverts import (
    configs,
    deviations,
    files,
    long_runs,
    machines,
    matches,
    old_files,
    recovery,
    rent,
    retries,
    sweeps,
    training,
    upgrades,
)

REVERTS = (
    configs.REVERTS
    | deviations.REVERTS
    | files.REVERTS
    | long_runs.REVERTS
    | machines.REVERTS
    | matches.REVERTS
    | old_files.REVERTS
    | recovery.REVERTS
    | retries.REVERTS
    | rent.REVERTS
    | sweeps.REVERTS
    | training.REVERTS
    | upgrades.REVERTS
)


@contextmanager
def revert_fix(name: str | None) -> Iterator[None]:
    """Revert the fix with this name, or none, for the duration of the context."""
    with ExitStack() as stack:
        for target, replacement in (REVERTS[name].patches if name else {}).items():
            stack.enter_context(patch(target, replacement))
        yield
