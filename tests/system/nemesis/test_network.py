"""The sweep removes only the leftovers of runs that have ended."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.nemesis import network

#: Both programs report that they have started, and end when their input is closed.
PYTHON_SCRIPT = (sys.executable, "-c", "import sys; print(flush=True); sys.stdin.read()")
OTHER_PROGRAM = ("sh", "-c", "echo; read line")


@pytest.fixture
def cleanup(monkeypatch: pytest.MonkeyPatch) -> Iterator[contextlib.ExitStack]:
    if reason := network.missing():
        pytest.skip(reason)
    # With its own prefix, the sweep sees only the resources of this test.
    monkeypatch.setattr(network, "PREFIX", f"sweep{os.getpid()}")
    with contextlib.ExitStack() as stack:
        yield stack


def start_program(cleanup: contextlib.ExitStack, *command: str) -> subprocess.Popen[bytes]:
    process = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    assert process.stdout.readline() == b"\n"
    return process


@pytest.mark.parametrize(
    ("owner_program", "has_ended", "name_pattern", "is_removed"),
    [
        pytest.param(PYTHON_SCRIPT, True, "{}", True, id="ended run"),
        pytest.param(OTHER_PROGRAM, False, "{}", True, id="reused process ID"),
        pytest.param(PYTHON_SCRIPT, False, "{}", False, id="running script"),
        pytest.param((*OTHER_PROGRAM, "pytest"), False, "{}", False, id="running pytest"),
        pytest.param((*OTHER_PROGRAM, "execnet"), False, "{}", False, id="running pytest worker"),
        pytest.param(PYTHON_SCRIPT, True, "other-{}", False, id="another prefix"),
        pytest.param(PYTHON_SCRIPT, True, "{}x", False, id="another suffix"),
    ],
)
def test_the_sweep_removes_only_the_resources_of_ended_runs(
    cleanup: contextlib.ExitStack,
    tmp_path: Path,
    owner_program: tuple[str, ...],
    has_ended: bool,
    name_pattern: str,
    is_removed: bool,
) -> None:
    owner = start_program(cleanup, *owner_program)
    name = name_pattern.format(f"{network.PREFIX}-{owner.pid}")
    namespace = network.NETNS / f"{name}-host"
    subprocess.run(["ip", "netns", "add", namespace.name], check=True)
    cleanup.callback(subprocess.run, ["ip", "netns", "del", namespace.name], capture_output=True)
    subprocess.run(["mount", "-t", "tmpfs", name, tmp_path], check=True)
    cleanup.callback(subprocess.run, ["umount", tmp_path], capture_output=True)
    node = start_program(cleanup, "nsenter", f"--net={namespace}", *OTHER_PROGRAM)
    if has_ended:
        owner.communicate()

    network.sweep()

    node.communicate()
    was_killed = node.returncode == -signal.SIGKILL
    assert (was_killed, not namespace.exists(), not tmp_path.is_mount()) == (is_removed,) * 3


@pytest.mark.usefixtures("cleanup")
def test_a_process_survives_the_sweep_of_its_own_namespace() -> None:
    program = f"""
import os, subprocess
from tests.system.nemesis import network
network.PREFIX = {network.PREFIX!r}
namespace = network.NETNS / f"{{network.PREFIX}}-{{os.getpid()}}-host"
subprocess.run(["ip", "netns", "add", namespace.name], check=True)
network.enter(namespace)
network.sweep()
assert not namespace.exists()
"""
    assert subprocess.run([sys.executable, "-c", program], cwd=network.ROOT).returncode == 0
