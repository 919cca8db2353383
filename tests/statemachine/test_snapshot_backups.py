"""The parts of a snapshot that serve backups: the list of files, and the sections of format version 4."""

from __future__ import annotations

import io

import msgspec
import pytest

from statemachine import snapshot_format
from statemachine.machine import StateMachine
from statemachine.snapshot_format import CARRIER_FIELD, CARRIER_TABLE, SnapshotHeader
from tests.support.state_machine import digest_of
from tests.support.training_lines import LineCluster


def write_snapshot(machine: StateMachine) -> tuple[SnapshotHeader, list[snapshot_format.Section]]:
    frozen, file = snapshot_format.freeze_state(machine), io.BytesIO()
    snapshot_format.write(frozen, snapshot_format.build_header(frozen, "c", ("a",)), file)
    frozen.release()
    file.seek(0)
    header, sections = snapshot_format.read_sections(file)
    return header, list(sections)


def test_the_header_names_the_champion() -> None:
    header, _ = write_snapshot(LineCluster().machine)
    (champion,) = (
        file for file in snapshot_format.decode_backup_selection(header).files if file.role.startswith("champion")
    )
    assert champion.digest == digest_of("g0")
    assert champion.digest[:12] in str(champion)


def test_one_table_is_read_with_only_the_requested_fields() -> None:
    class NamedModel(msgspec.Struct):
        digest: str

    machine = LineCluster().machine
    file = io.BytesIO(b"".join(snapshot_format.encode_file(*write_snapshot(machine))))
    assert [row.digest for row in snapshot_format.iter_table_rows(file, "models", NamedModel)] == [
        *machine.state.models
    ]


def test_a_failing_selection_does_not_prevent_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_format, "select_backup_artifacts", lambda state: 1 / 0)
    header, sections = write_snapshot(LineCluster().machine)
    assert snapshot_format.decode_backup_selection(header) is None
    assert "models" in dict(sections)


def test_a_carrier_is_read_instead_of_its_stand_in() -> None:
    machine = LineCluster().machine
    header, sections = write_snapshot(machine)
    wrapped_sections: list[object] = []
    for section in sections:
        if section[0] == "models":
            wrapped_sections += [(CARRIER_TABLE, [{CARRIER_FIELD: msgspec.msgpack.encode(section)}]), ("models", [])]
        else:
            wrapped_sections.append(section)
    file = io.BytesIO(b"".join(snapshot_format.encode_file(header, wrapped_sections)))
    assert snapshot_format.read_snapshot_stream(file)[1].state.tables == machine.state.tables
