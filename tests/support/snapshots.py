"""Copies a state machine through the snapshot format."""

from __future__ import annotations

import io

from statemachine import snapshot_format
from statemachine.machine import StateMachine


def write_snapshot(machine: StateMachine) -> io.BytesIO:
    frozen = snapshot_format.freeze_state(machine)
    file = io.BytesIO()
    snapshot_format.write(frozen, snapshot_format.build_header(frozen, "test", ("a",)), file)
    frozen.release()
    file.seek(0)
    return file


def restore_from_snapshot(machine: StateMachine) -> StateMachine:
    """Return the replica that a voter gets by loading a snapshot of `machine`."""
    return snapshot_format.read_snapshot_stream(write_snapshot(machine))[1]


def download_as_follower(machine: StateMachine) -> bytes:
    return b"".join(snapshot_format.copy_without_secrets(write_snapshot(machine)))


def restore_as_follower(machine: StateMachine) -> StateMachine:
    return snapshot_format.read_snapshot_stream(io.BytesIO(download_as_follower(machine)))[1]
