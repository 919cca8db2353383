"""Copies a state machine through the snapshot format."""

from __future__ import annotations

import io

from statemachine import snapshot_format
from statemachine.machine import StateMachine


def restore_from_snapshot(machine: StateMachine) -> StateMachine:
    """Return the replica that a node gets by loading a snapshot of `machine`."""
    frozen = snapshot_format.freeze_state(machine)
    file = io.BytesIO()
    snapshot_format.write(frozen, snapshot_format.build_header(frozen, "test", ("a",)), file)
    frozen.release()
    file.seek(0)
    return snapshot_format.read_snapshot_stream(file)[1]
