"""The command line backs up a node whose feature level differs from its own."""

from __future__ import annotations

import io
import json
import tracemalloc
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.api.context import Services
from statemachine import snapshot_format
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.support.fake_voters import FakeSnapshotFile, FakeVoter
from tests.support.state_machine import CONFIG, define_game_config, define_template


@pytest.fixture
def model(voter: FakeVoter, server: tuple[Services, str]) -> str:
    """Register a model, and return its digest."""
    digest = server[0].files.blobs.add(b"model")
    voter.commit_commands(define_template(), define_game_config(), RegisterArtifact(digest, 5, "model", CONFIG, "a"))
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


@pytest.mark.system
def test_a_large_state_of_a_later_level_is_saved_without_being_loaded(
    cli: Any, voter: FakeVoter, model: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    later_sections = [("later_table", [bytes(1 << 20)])] * 32
    snapshot = serve_snapshot(voter, monkeypatch, later_sections, feature_level=SUPPORTED_FEATURE_LEVEL + 1)
    file = tmp_path / "cluster.backup"
    cli("cluster", "backup", str(file), "--state-only")
    assert file.read_bytes() == snapshot.read_bytes()
    tracemalloc.start()
    try:
        summary = json.loads(cli("cluster", "backup", str(file), "--json"))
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
    cli(
        "cluster",
        "restore",
        str(snapshot),
        "--data-dir",
        str(tmp_path / "new"),
        "--cluster",
        "n=127.0.0.1:9000",
        code=2,
    )
    assert not (tmp_path / "new").exists()


def test_a_backup_does_not_depend_on_the_roles_in_the_header(
    cli: Any, voter: FakeVoter, model: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(snapshot_format, "select_backup_artifacts", lambda state: 1 / 0)
        serve_snapshot(voter, monkeypatch, [])
    summary = json.loads(cli("cluster", "backup", str(tmp_path / "cluster.backup"), "--json"))
    assert [entry["digest"] for entry in summary["files"]] == [model]
