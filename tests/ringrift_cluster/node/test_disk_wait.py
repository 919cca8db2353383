"""A node with an unusable disk waits, reports why and restarts, but only if it has used the directory before."""

from __future__ import annotations

import errno
import os
import threading
from pathlib import Path
from typing import Any

import httpx
import pytest

from ringrift_cluster.config.derived_config import NodeConfig, resolve_node_config
from ringrift_cluster.config.members import NODE_ID_FILE
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.node import disk_wait, process
from ringrift_cluster.node.shutdown import EXIT_SETUP
from tests.support.messages import mentions
from tests.support.node_processes import free_ports
from tests.support.waiting import wait_until

BEGUN_ANEW = 99


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NodeConfig:
    monkeypatch.setattr(process, "_reexecute_process", lambda: BEGUN_ANEW)
    monkeypatch.setattr(process.log_format, "configure_logging", lambda *_: None)
    monkeypatch.setattr(process.interpreter_tuning, "tune_interpreter", lambda: None)
    monkeypatch.setattr(disk_wait, "POLL_INTERVAL_S", 0.02)
    http, raft = free_ports(2)
    flags = {"cluster": f"a=127.0.0.1:{http}/{raft}", "node_id": "a", "port": http, "data_dir": str(tmp_path / "d")}
    return resolve_node_config(load_node_settings(flags), stored_id=None, hostname="box", fresh_id="a")


def refuse(monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    def fails(*_: Any) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(process, "restrict_data_dir_permissions", fails)


def test_a_node_on_a_full_disk_answers_why_until_there_is_room(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    refuse(monkeypatch, errno.ENOSPC)
    room = threading.Event()
    monkeypatch.setattr(disk_wait, "_is_disk_usable", lambda trouble: room.is_set())
    reasons: list[str] = []

    def ask() -> None:
        try:
            reasons.append(wait_until(lambda: httpx.get(f"{config.url}/ready").json()["reason"], "an answer"))
        finally:
            room.set()

    asking = threading.Thread(target=ask)
    asking.start()
    assert process.serve(config, ()) == BEGUN_ANEW
    asking.join()
    assert mentions(reasons[0], config.data_dir, disk_wait.DiskError(errno.ENOSPC, config.data_dir, ""))
    assert reasons[0] in capsys.readouterr().err


@pytest.mark.parametrize("number", [errno.EACCES, errno.EROFS])
def test_a_directory_where_no_node_has_run_is_not_waited_for(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], number: int
) -> None:
    refuse(monkeypatch, number)
    assert process.serve(config, ()) == EXIT_SETUP
    assert "--data-dir" in capsys.readouterr().err
    (config.data_dir / NODE_ID_FILE).write_text("a\n")
    monkeypatch.setattr(disk_wait, "_is_disk_usable", lambda trouble: True)
    assert process.serve(config, ()) == BEGUN_ANEW


def test_a_failing_disk_ends_the_node_with_a_sentence(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    refuse(monkeypatch, errno.EIO)
    assert process.serve(config, ()) == EXIT_SETUP
    assert "dmesg" in capsys.readouterr().err


def test_a_disk_is_usable_when_there_is_room_to_work(config: NodeConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    config.data_dir.mkdir()
    trouble = disk_wait.DiskError(errno.ENOSPC, config.data_dir / "raft" / "journal.db", "")
    (config.data_dir / "raft").mkdir()
    assert disk_wait._is_disk_usable(trouble)
    monkeypatch.setattr(disk_wait, "MIN_FREE_BYTES", 1 << 60)
    assert not disk_wait._is_disk_usable(trouble)
