"""Other users cannot read a node's files, even if they can enter its data directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.clones import LOCATION_FILE
from ringrift_cluster.node.file_permissions import PRIVATE_PATTERNS, restrict_data_dir_permissions
from ringrift_cluster.raft.data_dir import DataDir
from tests.support.node_processes import NodeProcess, free_ports
from tests.support.waiting import wait_until


def open_to_others(folder: Path) -> set[str]:
    """Return the entries of a directory that other users can read or enter."""
    return {path.name for path in folder.iterdir() if path.stat().st_mode & 0o077}


def test_loose_permissions_are_tightened_and_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    tmp_path.chmod(0o755)
    for name in ("jobs", "raft", "raft.removed-1234"):
        (tmp_path / name).mkdir(mode=0o755)
    for name in ("ledger.sqlite", "ledger.sqlite-wal", "node-token", "notes.txt"):
        (tmp_path / name).touch(mode=0o644)
    restrict_data_dir_permissions(tmp_path)
    assert open_to_others(tmp_path) == {"notes.txt"}, "what is not the node's is left alone"
    closed = {Path(str(record.args[0])).name for record in caplog.records if isinstance(record.args, tuple)}
    assert closed == {"jobs", "raft", "raft.removed-1234", "ledger.sqlite", "ledger.sqlite-wal", "node-token"}
    caplog.clear()
    restrict_data_dir_permissions(tmp_path)
    assert not caplog.records


def test_a_log_is_made_for_its_owner_alone_with_the_directories_above_it(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    DataDir(tmp_path / "data").create()
    assert not open_to_others(tmp_path)
    assert not open_to_others(tmp_path / "data")


def test_a_node_in_a_directory_that_systemd_made_shows_others_its_name_alone(tmp_path: Path) -> None:
    http, raft = free_ports(2)
    data = tmp_path / "data"
    data.mkdir(mode=0o755)
    voter = NodeProcess("v1", f"v1=127.0.0.1:{http}/{raft}", http, data, "voter", 0, log_file=tmp_path / "log")
    voter.start()
    try:
        wait_until(lambda: voter.get("/status")["ready"] and voter.get("/peers")["peers"], "the node to be ready", 60.0)
        assert open_to_others(data) == {"lock", "node-id", LOCATION_FILE}
        assert {path.name for pattern in PRIVATE_PATTERNS for path in data.glob(pattern)} >= {
            "raft",
            "jobs",
            "ledger.sqlite",
        }
    finally:
        voter.terminate()
