"""When an ephemeral node that has restarted itself deletes its data directory."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.node import process
from ringrift_cluster.node.process import NodeExitResult

FLAGS = {"cluster": "v1=127.0.0.1:1", "ephemeral": True}
RESTART = NodeExitResult(0, restart=True)
HANDOVER = NodeExitResult(0, restart=False, is_handed_over=True)


@pytest.fixture(autouse=True)
def _isolated_process(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path)})
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(process, "_reexecute_process", lambda: 0)
    monkeypatch.setattr(process.log_format, "configure_logging", lambda *_: None)
    monkeypatch.setattr(process.interpreter_tuning, "tune_interpreter", lambda: None)


def serve(outcome: NodeExitResult, **flags: Any) -> Path:
    """Load the settings, serve a node that ends with `outcome`, and return its data directory."""
    config = load_node_config({**FLAGS, **flags})
    config.data_dir.mkdir(exist_ok=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(process, "_run_node_or_wait_for_bind_address", lambda *_: outcome)
        process.serve(config, ())
    return config.data_dir


def test_the_temporary_directory_survives_restarts_and_is_deleted_at_the_handover() -> None:
    data_dir = serve(RESTART)
    assert serve(RESTART) == data_dir
    assert data_dir.exists()
    assert serve(HANDOVER) == data_dir
    assert not data_dir.exists()


def test_it_is_kept_after_an_incomplete_handover() -> None:
    serve(RESTART)
    assert serve(NodeExitResult(75, restart=False)).exists()


def test_it_is_kept_by_another_process_that_inherits_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    data_dir, other_pid = serve(RESTART), os.getpid() + 1
    monkeypatch.setattr(os, "getpid", lambda: other_pid)
    assert serve(HANDOVER) == data_dir
    assert data_dir.exists()


def test_it_is_kept_by_a_node_that_is_no_longer_ephemeral() -> None:
    serve(RESTART)
    assert serve(HANDOVER, ephemeral=False).exists()


@pytest.mark.parametrize("is_configured_from_start", [False, True])
def test_a_configured_directory_is_kept(tmp_path: Path, is_configured_from_start: bool) -> None:
    serve(RESTART, data_dir=tmp_path / "mine" if is_configured_from_start else None)
    assert serve(HANDOVER, data_dir=tmp_path / "mine").exists()
