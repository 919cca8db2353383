"""Small state files, such as the node ID and private keys, are synced before they get their names."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from executors.storage import durable_files
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.config.members import NODE_ID_FILE, store_node_id
from ringrift_cluster.fleet.certificate_files import write_files
from ringrift_cluster.node.address_wait import LAST_BIND_FILE, record_working_bind_address


def write_node_id(directory: Path) -> None:
    store_node_id(directory, "n1")


def write_bind_address(directory: Path) -> None:
    record_working_bind_address(load_node_config({"cluster": "127.0.0.1:8770", "data_dir": directory}))


def write_api_addresses(directory: Path) -> None:
    SavedClusterDirectory(directory).save_api_addresses(["https://a:1", "https://b:2"])


def write_private_key(directory: Path) -> None:
    write_files((directory / "ca.key", b"secret", 0o600))


@pytest.mark.parametrize("umask", [0o002, 0o022, 0o077])
@pytest.mark.parametrize(
    ("write_file", "name", "content", "mode"),
    [
        (write_node_id, NODE_ID_FILE, b"n1\n", 0o666),
        (write_bind_address, LAST_BIND_FILE, b"127.0.0.1", 0o600),
        (write_api_addresses, "api", b"https://a:1,https://b:2", 0o666),
        (write_private_key, "ca.key", b"secret", 0o600),
    ],
    ids=["node ID", "bind address", "API addresses", "private key"],
)
def test_the_file_is_synced_before_the_rename_and_keeps_its_mode(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    write_file: Callable[[Path], None],
    name: str,
    content: bytes,
    mode: int,
    umask: int,
) -> None:
    path = tmp_path / name
    syncs = []

    def record_sync(descriptor: int) -> None:
        status = os.fstat(descriptor)
        syncs.append((status.st_ino, status.st_size, stat.S_IMODE(status.st_mode), path.exists()))

    monkeypatch.setattr(durable_files, "sync_descriptor", record_sync)
    previous_umask = os.umask(umask)
    try:
        write_file(tmp_path)
    finally:
        os.umask(previous_umask)
    assert syncs == [(path.stat().st_ino, len(content), mode & ~umask, False)]
    assert path.read_bytes() == content
    assert stat.S_IMODE(path.stat().st_mode) == mode & ~umask
    assert list(tmp_path.iterdir()) == [path]
