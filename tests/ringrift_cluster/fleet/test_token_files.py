"""A token's secret cannot be requested again, so its file must survive a power failure."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from executors.storage import durable_files, publishing
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.fleet.node_service import write_installed_file
from ringrift_cluster.fleet.token_files import create_operator_token, create_token_file
from ringrift_cluster.protocol.tokens import NewToken
from statemachine.types import Scope

CLIENT: Any = SimpleNamespace(token_create=lambda request: SimpleNamespace(secret="secret"))


@pytest.fixture
def syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, dict[str, bytes]]]:
    """Record the inode of each sync, and the files in `tmp_path` at that time."""
    records = []

    def record_sync(descriptor: int, flush_drive: bool = True) -> None:
        files = {path.name: path.read_bytes() for path in tmp_path.iterdir() if path.is_file()}
        records.append((os.fstat(descriptor).st_ino, files))

    monkeypatch.setattr(durable_files, "sync_descriptor", record_sync)
    monkeypatch.setattr(publishing, "sync_descriptor", record_sync)
    return records


def test_a_token_file_and_its_name_are_synced(tmp_path: Path, syncs: list[Any]) -> None:
    path = tmp_path / "ci"
    create_token_file(CLIENT, NewToken(name="ci", scope=Scope.READ), path)
    assert syncs == [(synced.stat().st_ino, {"ci": b"secret\n"}) for synced in (path, tmp_path)]


def test_the_operator_token_is_synced_before_and_after_its_rename(tmp_path: Path, syncs: list[Any]) -> None:
    cluster_files = SavedClusterDirectory(tmp_path)
    create_operator_token(CLIENT, cluster_files)
    path = cluster_files.operator_token_path
    assert syncs[0] == (path.stat().st_ino, {"token.new": b"secret\n"})
    assert syncs[-1] == (tmp_path.stat().st_ino, {path.name: b"secret\n"})


def test_the_installer_syncs_a_token_before_and_after_its_rename(tmp_path: Path, syncs: list[Any]) -> None:
    path = tmp_path / "token"
    write_installed_file(path, b"secret")
    assert syncs == [(path.stat().st_ino, {"token.new": b"secret"}), (tmp_path.stat().st_ino, {"token": b"secret"})]
