"""A token's secret cannot be requested again, so its file must survive a power failure."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from executors.storage import durable_files
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.fleet.on_machine import write_private_file
from ringrift_cluster.fleet.token_files import create_operator_token, create_token_file
from ringrift_cluster.protocol.tokens import NewToken
from statemachine.types import Scope

CLIENT: Any = SimpleNamespace(token_create=lambda request: SimpleNamespace(secret="secret"))


@pytest.fixture
def syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, dict[str, bytes]]]:
    """Record the inode of each sync, and the files in `tmp_path` at that time."""
    records = []

    def record_sync(descriptor: int) -> None:
        files = {path.name: path.read_bytes() for path in tmp_path.iterdir() if path.is_file()}
        records.append((os.fstat(descriptor).st_ino, files))

    monkeypatch.setattr(durable_files, "sync_descriptor", record_sync)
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


def test_the_installer_writes_a_token_synchronously(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    open_descriptor, opened_flags = os.open, []

    def record_open(path: Path, flags: int, mode: int) -> int:
        opened_flags.append(flags)
        return open_descriptor(path, flags, mode)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", record_open)
        write_private_file(tmp_path / "token", b"secret")
    assert [flags & os.O_SYNC for flags in opened_flags] == [os.O_SYNC]
    assert (tmp_path / "token").read_bytes() == b"secret"
