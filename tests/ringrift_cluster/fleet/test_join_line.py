"""The join line and its installer, without a cluster."""

from __future__ import annotations

import os
import runpy
import shlex
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from ringrift_cluster.fleet import join_installer, private_python
from ringrift_cluster.fleet.join_line import format_join_shell_command, format_join_start_command
from ringrift_cluster.security.join_value import JoinValue
from tests.support.interpreters import write_fake_python
from tests.support.pki import Authority

VAST_START_SCRIPT_LIMIT = 4048


def test_the_line_passes_the_value_only_in_the_environment() -> None:
    line = format_join_shell_command({"RINGRIFT_JOIN": "rr1_secret", "RINGRIFT_LABELS": "it's;$(x)"}, ["--extra", "s3"])
    value, labels, *command = shlex.split(line)
    assert "\n" not in line
    assert (value, labels) == ("RINGRIFT_JOIN=rr1_secret", "RINGRIFT_LABELS=it's;$(x)")
    assert (command[0], command[-2:]) == ("sh", ["--extra", "s3"])
    assert "rr1_secret" not in " ".join(command)


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh"])
def test_a_start_script_can_insert_exec_and_append_options(tmp_path: Path, shell: str) -> None:
    if not shutil.which(shell):
        pytest.skip(f"{shell} is not installed")
    (tmp_path / "python3").write_text('#!/bin/sh\nprintf "%s\\n" "$PPID" "$RINGRIFT_JOIN" "$@"\n')
    (tmp_path / "python3").chmod(0o755)
    line = format_join_shell_command({"RINGRIFT_JOIN": "rr1_secret"}, [])
    script = line.replace(" sh -c ", " exec sh -c ") + " --data-dir 'my data'\n"
    output = subprocess.check_output([shell], input=script, text=True, env={"PATH": f"{tmp_path}:{os.environ['PATH']}"})
    program = shlex.split(line)[-1]
    assert output.splitlines() == [str(os.getpid()), "rr1_secret", "-I", "-c", program, "--data-dir", "my data"]


def test_the_start_command_handles_sigterm_during_the_download(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        value = JoinValue({"v1": f"127.0.0.1:{server.getsockname()[1]}"}, Authority(tmp_path).ca.read_text(), "token")
        variables = os.environ | {"RINGRIFT_JOIN": value.encode()}
        with subprocess.Popen(shlex.split(format_join_start_command([])), env=variables) as process, server.accept()[0]:
            process.terminate()
            assert process.wait(30) == 143


def test_the_line_for_seven_voters_fits_a_start_script(tmp_path: Path) -> None:
    voters = {f"voter-{number}": f"{os.urandom(16).hex()}.example.com:8770" for number in range(7)}
    value = JoinValue(voters, Authority(tmp_path).ca.read_text(), os.urandom(32).hex())
    line = format_join_shell_command({"RINGRIFT_JOIN": value.encode()}, ["--extra", "openspiel,s3"])
    assert len(line) < VAST_START_SCRIPT_LIMIT


def test_nodes_are_installed_with_the_python_version_of_the_project() -> None:
    version = (Path(__file__).parents[3] / ".python-version").read_text().strip()
    assert private_python.VERSION == join_installer.PYTHON_VERSION == version


@pytest.mark.parametrize("version", ["3.11", "3.15"])
def test_the_installer_replaces_another_python_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("sys.executable", str(write_fake_python(tmp_path / "python3", version)))
    monkeypatch.setattr(
        private_python, "_download_python", lambda files, prefix: write_fake_python(prefix / "bin/python3", "3.14")
    )
    private = Path(join_installer._find_python({}, str(tmp_path / "nodes")))
    assert private.is_file()
    assert private.is_relative_to(tmp_path / "nodes")
    own = write_fake_python(tmp_path / "python3.14", "3.14")
    assert join_installer._find_python({}, str(tmp_path / "nodes")) == str(own)


def test_the_installer_module_deletes_itself_only_as_a_download(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = Path(shutil.copy(join_installer.__file__, tmp_path))
    monkeypatch.setattr("sys.argv", [str(source)])
    runpy.run_path(str(source), run_name="__main__")
    assert source.exists()
