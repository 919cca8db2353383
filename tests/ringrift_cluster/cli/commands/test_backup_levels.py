"""Backups between a client and a node of different feature levels. `make test-behaviour` runs the released clients."""

from __future__ import annotations

import io
import json
import tracemalloc
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
from msgspec.structs import replace

from ringrift_cluster.api.context import Services
from ringrift_cluster.protocol.wire import FEATURE_LEVEL_HEADER
from ringrift_cluster.replication.older_backups import stream_backup_for_level
from statemachine import snapshot_format
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema import TABLE_LEVELS, TABLES
from statemachine.schema.conditions import PinnedTemplate
from statemachine.schema.configs import ConfigSizes
from statemachine.settings import Billing, Retention
from statemachine.settings import codec as settings_codec
from statemachine.snapshot_format import SnapshotDamaged
from statemachine.types import Sizes
from statemachine.versioned_structs import struct_type_at_level
from tests.support.fake_voters import FakeSnapshotFile, FakeVoter
from tests.support.state_machine import CONFIG, change_setting, define_game_config, define_template


@pytest.fixture
def model(voter: FakeVoter, server: tuple[Services, str]) -> str:
    """Give the cluster one of each kind of data that an earlier level refuses, and return the digest of its model."""
    digest = server[0].files.blobs.add(b"model")
    voter.commit_commands(
        define_template(),
        define_game_config(),
        RegisterArtifact(digest, 5, "model", CONFIG, "a"),
        change_setting("retention", Retention(pipeline_items=100_000)),
        change_setting("billing", Billing()),
    )
    tables = voter.machine.state.tables
    tables["pinned_templates"]["t@1"] = PinnedTemplate("t@1", "t", '{"argv":["true"],"stdio":"files"}', "", "")
    tables["sizes"][CONFIG] = ConfigSizes(CONFIG, Sizes(simulations=64), 0)
    return digest


def serve_snapshot(
    voter: FakeVoter, monkeypatch: pytest.MonkeyPatch, later_sections: list[Any], **changes: Any
) -> Path:
    """Let the voter serve its snapshot with additional sections and a changed header."""
    frozen, path = snapshot_format.freeze_state(voter.machine), voter.directory / "changed.snap"
    snapshot_format.write(frozen, snapshot_format.build_header(frozen, "c", ("a",)), original := io.BytesIO())
    original.seek(0)
    header, sections = snapshot_format.read_sections(original)
    path.write_bytes(b"".join(snapshot_format.encode_file(replace(header, **changes), [*later_sections, *sections])))

    async def find_snapshot_file(max_behind: int) -> FakeSnapshotFile:
        return FakeSnapshotFile(path)

    monkeypatch.setattr(voter, "snapshot_file", find_snapshot_file)
    return path


def decode_like_earlier_release(backup: bytes, level: int) -> dict[str, list[Any]]:
    frames = snapshot_format._read_frames(io.BytesIO(backup[8:]), len(backup) - snapshot_format.CHECKSUM_BYTES)
    _, *sections, end = map(msgspec.msgpack.decode, frames)
    tables: dict[str, list[Any]] = {}
    for name, rows in sections:
        assert TABLE_LEVELS.get(name, 1) <= level
        tables.setdefault(name, []).extend(msgspec.convert(rows, list[struct_type_at_level(TABLES[name], level)]))
    assert end == ["end", sum(map(len, tables.values()))]
    for row in tables["settings"]:
        settings_codec.decode_setting_json(row.name, row.value, level)
    for row in tables.get("pinned_templates", ()):
        settings_codec.decode_setting_json("template/t", row.value, level)
    return tables


@pytest.mark.parametrize("client_level", [3, 6, 7])
def test_an_earlier_client_can_load_its_backup_which_loses_nothing(
    voter: FakeVoter, url: str, model: str, client_level: int
) -> None:
    backup = httpx.get(f"{url}/feed/backup", headers={FEATURE_LEVEL_HEADER: str(client_level)}).content
    visible_tables = decode_like_earlier_release(backup, client_level)
    assert [row.digest for row in visible_tables["models"]] == [model]
    assert f"config/{CONFIG}" in [row.name for row in visible_tables["settings"]]
    assert snapshot_format.read_snapshot_stream(io.BytesIO(backup))[1].state.tables == voter.machine.state.tables


@pytest.mark.usefixtures("model")
@pytest.mark.parametrize("headers", [{}, {FEATURE_LEVEL_HEADER: str(SUPPORTED_FEATURE_LEVEL)}])
def test_other_clients_get_the_snapshot_itself(
    voter: FakeVoter, url: str, monkeypatch: pytest.MonkeyPatch, headers: dict[str, str]
) -> None:
    snapshot = serve_snapshot(voter, monkeypatch, [])
    assert httpx.get(f"{url}/feed/backup", headers=headers).content == snapshot.read_bytes()


@pytest.mark.usefixtures("model")
def test_a_damaged_snapshot_gets_no_new_checksum(voter: FakeVoter, monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot = serve_snapshot(voter, monkeypatch, [])
    snapshot.write_bytes(snapshot.read_bytes().replace(b"100000", b"100001"))
    with pytest.raises(SnapshotDamaged):
        list(stream_backup_for_level(snapshot, 6))


@pytest.mark.system
def test_a_large_state_of_a_later_level_is_saved_without_being_loaded(
    cli: Any, voter: FakeVoter, model: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    later_sections = [("later_table", [bytes(1 << 20)])] * 32
    snapshot = serve_snapshot(voter, monkeypatch, later_sections, feature_level=SUPPORTED_FEATURE_LEVEL + 1)
    file = tmp_path / "cluster.backup"
    cli("backup", str(file))
    assert file.read_bytes() == snapshot.read_bytes()
    tracemalloc.start()
    try:
        summary = json.loads(cli("backup", str(file), "--with-files", "--json"))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert [entry["digest"] for entry in summary["files"]] == [model]
    assert peak_bytes < snapshot.stat().st_size / 2


@pytest.mark.usefixtures("model")
def test_a_backup_of_a_later_level_is_not_restored(
    cli: Any, voter: FakeVoter, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    snapshot = serve_snapshot(voter, monkeypatch, [], feature_level=SUPPORTED_FEATURE_LEVEL + 1)
    cli("restore", str(snapshot), "--data-dir", str(tmp_path / "new"), "--cluster", "n=127.0.0.1:9000", code=2)
    assert not (tmp_path / "new").exists()


def test_the_client_selects_the_files_if_the_node_has_not(
    cli: Any, voter: FakeVoter, model: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(snapshot_format, "select_backup_artifacts", lambda state: 1 / 0)
        serve_snapshot(voter, monkeypatch, [])
    summary = json.loads(cli("backup", str(tmp_path / "cluster.backup"), "--with-files", "--json"))
    assert [entry["digest"] for entry in summary["files"]] == [model]
