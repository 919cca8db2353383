"""The environment of a test run, which all processes of the run inherit."""

from __future__ import annotations

import os
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import mock

from ringrift_cluster.config.members import DEFAULT_PORT
from tests.support.isolation.startup import port_guard

#: The default ports of the API and of Raft.
DEFAULT_PORTS = (DEFAULT_PORT, DEFAULT_PORT + 1)
#: Prefixes of the variables that lead to the user's cluster, files, repository or accounts.
USER_VARIABLES = (
    *("RINGRIFT_", "XDG_", "ZDOTDIR", "SSH_AUTH_SOCK", "DBUS_SESSION_BUS_ADDRESS", "AWS_", "WANDB_", "KUBECONFIG"),
    *("GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE", "GIT_CONFIG_GLOBAL"),
)
#: Prefixes of the variables that configure the tests themselves.
TEST_VARIABLES = ("RINGRIFT_TEST_", "RINGRIFT_FUZZ_")
#: Tests that install packages get copies of these files, because a machine may reach only its own package index.
PACKAGE_INDEX_FILES = (".config/pip/pip.conf", ".pip/pip.conf", ".config/uv/uv.toml", ".condarc", ".mambarc")
#: OpenSSH ignores HOME, so `ssh -G` would lead the product to the known_hosts files of the real home directory.
SSH_WRAPPER = r"""#!/bin/sh
[ "$1" = -G ] || exec {ssh} "$@"
options=$({ssh} "$@") || exit
printf '%s\n' "$options" |
    sed 's|^\(userknownhostsfile\) .*/\.ssh/known_hosts2$|\1 ~/.ssh/known_hosts ~/.ssh/known_hosts2|'
"""


@contextmanager
def isolate_environment() -> Iterator[Path]:
    """Use a temporary home directory, hide the user's variables and guard the default ports. Yield the guard's log."""
    with tempfile.TemporaryDirectory(prefix="ringrift-tests-", ignore_cleanup_errors=True) as directory:
        home = Path(directory, "home")
        _create_home(home)
        port_log = Path(directory, "refused-ports.log")
        port_log.touch()
        programs = Path(directory, "bin")
        _wrap_ssh(programs)
        with mock.patch.dict(os.environ, _build_variables(home, programs, port_log), clear=True):
            port_guard.install_port_guard()
            yield port_log


def take_port_violations(port_log: Path) -> str:
    """Describe the uses of a default port since the previous call. Return an empty string if there were none."""
    calls = sorted(set(port_log.read_text().splitlines()))
    if not calls:
        return ""
    port_log.write_text("")
    return f"a default port was used: {'; '.join(calls)}. Use a port from free_ports, and pass its address."


def _create_home(home: Path) -> None:
    home.mkdir()
    for name in PACKAGE_INDEX_FILES:
        # The real home directory may be unknown or unreadable, as in a container that runs with an arbitrary user ID.
        with suppress(PermissionError, RuntimeError):
            original = Path.home() / name
            if original.is_file():
                (home / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(original, home / name)


def _wrap_ssh(programs: Path) -> None:
    programs.mkdir()
    if ssh := shutil.which("ssh"):
        wrapper = programs / "ssh"
        wrapper.write_text(SSH_WRAPPER.format(ssh=shlex.quote(ssh)))
        wrapper.chmod(0o755)


def _build_variables(home: Path, programs: Path, port_log: Path) -> dict[str, str]:
    inherited = {
        name: value
        for name, value in os.environ.items()
        if name.startswith(TEST_VARIABLES) or not name.startswith(USER_VARIABLES)
    }
    python_path = [os.environ.get("PYTHONPATH"), str(Path(port_guard.__file__).parent)]
    return {
        port_guard.PORTS_VARIABLE: ",".join(map(str, DEFAULT_PORTS)),
        port_guard.NETWORK_VARIABLE: port_guard.read_network_namespace(),
        # A script that starts the whole run in its own network namespace empties the list of ports.
        **inherited,
        port_guard.LOG_VARIABLE: str(port_log),
        "PYTHONPATH": os.pathsep.join(filter(None, python_path)),
        "PATH": os.pathsep.join([str(programs), *os.get_exec_path()]),
        "HOME": str(home),
        # Tests share the home directory, so a cluster that one test saved there would become the default of the next.
        "RINGRIFT_HOME": os.devnull,
    }
