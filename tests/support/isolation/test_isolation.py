"""A test run cannot reach the user's home directory, variables or cluster."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from ringrift_cluster.client.defaults import DEFAULT_API
from ringrift_cluster.extensions.ssh_client.user_config import resolve_host_config
from tests.support.isolation.environment import take_port_violations
from tests.support.isolation.plugin import PORT_LOG
from tests.support.isolation.startup import port_guard

SUPPORT = Path(__file__).parents[1]
#: A program that hides its connection error, as a command does that prints the error.
CONNECT = """
import contextlib, os, socket
with contextlib.suppress(OSError):
    socket.create_connection(("127.0.0.1", int(os.environ["PORT_GUARD_PORTS"]))).close()
"""
SUITE = f"""
import os, pathlib, subprocess, sys

pathlib.Path.home().joinpath("written-during-collection").touch()

def test_connects(): exec({CONNECT!r})

def test_child_connects(): subprocess.run([sys.executable, "-c", {CONNECT!r}], check=True)

def test_environment():
    subprocess.run("touch ~/written-by-child", shell=True, check=True)
    assert not {{"RINGRIFT_API", "XDG_CONFIG_HOME"}} & os.environ.keys()
    assert os.environ["RINGRIFT_TEST_TIMEOUT_SCALE"] == "3"
    assert pathlib.Path.home().joinpath(".condarc").read_text() == "index"
"""


@pytest.fixture
def user_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """Listen on a port that child processes treat as the default port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        monkeypatch.setenv(port_guard.PORTS_VARIABLE, str(listener.getsockname()[1]))
        yield listener


def was_contacted(listener: socket.socket) -> bool:
    try:
        connection, _address = listener.accept()
    except BlockingIOError:
        return False
    connection.close()
    return True


@pytest.mark.parametrize("event", ["socket.bind", "socket.connect"])
def test_this_run_guards_the_default_port(pytestconfig: pytest.Config, event: str) -> None:
    # Only the event is raised, so that this test reaches no cluster even if the guard is broken.
    with pytest.raises(PermissionError):
        sys.audit(event, None, ("127.0.0.1", urlsplit(DEFAULT_API).port))
    assert take_port_violations(pytestconfig.stash[PORT_LOG])


@pytest.mark.system
def test_a_run_leaves_the_user_alone(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, user_cluster: socket.socket
) -> None:
    (tmp_path / ".condarc").write_text("index")
    for name in ("HOME", "XDG_CONFIG_HOME", "RINGRIFT_API"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setenv("RINGRIFT_TEST_TIMEOUT_SCALE", "3")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(SUPPORT.parents[1]))
    pytester.makepyfile(test_suite=SUITE)
    result = pytester.runpytest_subprocess("-p", "tests.support.isolation.plugin")
    result.assert_outcomes(passed=3, errors=2)
    assert [path.name for path in tmp_path.iterdir()] == [".condarc"]
    assert not was_contacted(user_cluster)


@pytest.mark.skipif(shutil.which("ssh") is None, reason="ssh is not installed")
def test_known_hosts_are_not_read_from_the_real_home_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    known_hosts = tmp_path / ".ssh" / "known_hosts"
    known_hosts.parent.mkdir()
    known_hosts.touch()
    host = resolve_host_config("127.0.0.1", 22, "", known_hosts.with_name("config"))
    assert [path for path in host.known_hosts_files if path.parent.name == ".ssh"] == [known_hosts]


@pytest.mark.parametrize("simulator", ["macos", "simulated_cuda"])
def test_a_simulated_platform_keeps_the_guard(
    pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch, user_cluster: socket.socket, simulator: str
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(SUPPORT / simulator), prepend=os.pathsep)
    subprocess.run([sys.executable, "-c", CONNECT], check=True)
    assert take_port_violations(pytestconfig.stash[PORT_LOG])
    assert not was_contacted(user_cluster)


def test_another_network_namespace_has_its_own_ports(
    monkeypatch: pytest.MonkeyPatch, user_cluster: socket.socket
) -> None:
    monkeypatch.setenv(port_guard.NETWORK_VARIABLE, "net:[1]")
    subprocess.run([sys.executable, "-c", CONNECT], check=True)
    assert was_contacted(user_cluster)


@pytest.mark.system
@pytest.mark.parametrize(("program", "exit_code"), [(CONNECT, 1), ("import sys; sys.exit(int(sys.argv[1]))", 7)])
def test_a_check_without_pytest_is_isolated(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, user_cluster: socket.socket, program: str, exit_code: int
) -> None:
    (tmp_path / "some_check.py").write_text(program)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    command = [sys.executable, "-m", "tests.support.isolation", "some_check", "7"]
    assert subprocess.run(command, cwd=SUPPORT.parents[1], check=False).returncode == exit_code
    assert not was_contacted(user_cluster)
