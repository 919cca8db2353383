"""`ringrift-node serve`."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.cli.app import app
from tests.ringrift_cluster.cli.calls import runner
from tests.support.messages import mentions
from tests.support.preloaded import Preloaded
from tests.support.waiting import wait_until


def test_conflicting_settings_make_serve_exit_with_an_error(tmp_path: Path) -> None:
    words = ["serve", "--cluster", "a=127.0.0.1:1", "--role", "voter", "--node-id", "b", "--port", "2"]
    result = runner.invoke(app, [*words, "--data-dir", str(tmp_path)])
    assert result.exit_code == 2
    assert mentions(result.output, "--role voter b --cluster")
    assert result.output.count("\n") == 1


def test_a_foreign_package_of_the_same_name_is_named(tmp_path: Path) -> None:
    home = Path(__file__).parents[4]
    (tmp_path / "statemachine").mkdir()
    (tmp_path / "statemachine" / "__init__.py").write_text("")
    code = (
        f"import sys; sys.path[:0] = [{str(tmp_path)!r}]; sys.path.append({str(home)!r});"
        "from ringrift_cluster.cli.main import main; main()"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, cwd=tmp_path)
    assert done.returncode == 2
    assert str(tmp_path / "statemachine") in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.cluster
def test_serve_runs_a_node_until_it_is_told_to_leave_and_refuses_what_is_taken(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        port, raft = first.getsockname()[1], second.getsockname()[1]
    words = [sys.executable, "-m", "ringrift_cluster", "serve", "--cpu-slots", "0"]
    cluster = ["--cluster", f"a=127.0.0.1:{port}/{raft}", "--node-id", "a", "--data-dir", str(tmp_path / "a")]

    def start(name: str, *options: str) -> Preloaded:
        (tmp_path / name).touch()
        return Preloaded([*words, *options], tmp_path / name, os.environ)

    node = start("log", *cluster)
    try:
        status = _answer(port, node)
        assert (status["node_id"], status["role"]) == ("a", "leader")
        assert start("same-directory", *cluster).wait(60) == 2
        assert mentions((tmp_path / "same-directory").read_text(), tmp_path / "a")
        assert start("same-port", *cluster[:-1], str(tmp_path / "b")).wait(60) == 2
        (error,) = (tmp_path / "same-port").read_text().splitlines()
        assert mentions(error, port)
        live = runner.invoke(app, ["state", "dump", "--json", "--api", f"127.0.0.1:{port}"])
        node.send_signal(signal.SIGTERM)
        assert node.wait(30) == 0
    finally:
        if node.poll() is None:
            node.kill()
            node.wait(10)
    index = json.loads(live.stdout)["index"]
    offline = ["state", "dump", "--json", "--data-dir", str(tmp_path / "a"), "--index", str(index)]
    stored = runner.invoke(app, offline)
    assert json.loads(stored.stdout)["digest"] == json.loads(live.stdout)["digest"]
    verified = runner.invoke(app, ["cluster", "raft", "verify", "--data-dir", str(tmp_path / "a"), "--json"])
    assert (verified.exit_code, json.loads(verified.stdout)["damages"]) == (0, [])


def _answer(port: int, node: Preloaded) -> dict[str, Any]:
    """Return the node's status once it is the leader."""
    from ringrift_cluster.client import Client, ClientError

    found: dict[str, Any] = {}

    def leads() -> bool:
        assert node.poll() is None, "the node ended by itself"
        try:
            status = client.raft_state()
        except ClientError:
            return False
        found.update(node_id=status.node_id, role=status.role)
        return status.role == "leader" and status.ready

    with Client(f"127.0.0.1:{port}", contact_s=60.0, retry_s=60.0) as client:
        wait_until(leads, "the node to lead", 60)
    return found
