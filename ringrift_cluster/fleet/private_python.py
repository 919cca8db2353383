"""Installs a private Python for one node, without root, if the machine lacks the version `VERSION` with `venv`.

This module is sent over SSH with `node_service`, so both must run on Python 3.10. The interpreter comes from
conda-forge. It is installed with py-rattler, the conda project's installer library, which pip downloads into a
temporary directory.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any, BinaryIO

from executors.machine.conda_python import INSTALL_PROGRAM, INSTALLER
from executors.storage.publishing import publish_directory, sync_name
from ringrift_cluster.fleet.node_service import (
    ServiceFailed,
    handle_request,
    lock_installation,
    report_progress,
    require_free_disk_space,
    resolve_node_directory,
    run_command,
)

#: The Python version of nodes, as in .python-version. The extra `workloads` cannot be installed on a later version.
VERSION = "3.14"
#: The interpreter's subdirectory, and the marker files of an unfinished and a finished installation.
DIRECTORY, UNFINISHED, COMPLETE = f"python-{VERSION}", "unfinished", "complete"
#: The Python 3.11 of releases before 0.9.0. It stays unchanged, because a rollback and existing builds need it.
EARLIER_DIRECTORY = "python"
#: Free space for the interpreter, the installer and the downloads.
REQUIRED_BYTES = 500 * 10**6
#: An image's variables or pip.conf may have these settings, which no command-line option cancels.
_PIP_OVERRIDES = (
    "PIP_CONSTRAINT=/dev/null",
    "PIP_REQUIREMENT=/dev/null",
    "PIP_DRY_RUN=0",
    "PIP_REQUIRE_HASHES=0",
    "PIP_REQUIRE_VIRTUALENV=0",
)


def ensure_python_installed(files: Mapping[str, bytes], root: str, name: str) -> dict[str, Any]:
    """Install the interpreter unless a working one exists. `files` may contain a pip wheel. Raises ServiceFailed."""
    if sys.platform != "linux":
        raise ServiceFailed(f"nodes require Linux, but this machine runs {sys.platform}")
    folder = resolve_node_directory(root, name)
    prefix = folder / DIRECTORY
    with lock_installation(folder):
        if (prefix / COMPLETE).exists():
            if _is_interpreter_working(prefix):
                return {}
            (prefix / COMPLETE).replace(prefix / UNFINISHED)
            sync_name(prefix / UNFINISHED)
        if (prefix / UNFINISHED).exists():
            shutil.rmtree(prefix)
        elif prefix.exists() and any(prefix.iterdir()):
            raise ServiceFailed(f"{prefix} was not created by this command; move it away or specify it with --python")
        require_free_disk_space(folder, REQUIRED_BYTES)
        prefix.mkdir(exist_ok=True)
        (prefix / UNFINISHED).touch()
        sync_name(prefix / UNFINISHED)
        try:
            _download_python(files, prefix)
        except ServiceFailed as error:
            raise ServiceFailed(
                f"cannot install Python {VERSION}: {error}; the installation needs access to PyPI and conda-forge. "
                f"Alternatively, install it with venv yourself, as python{VERSION} on the PATH; `fleet` commands also "
                "accept its path in --python"
            ) from error
        publish_directory(prefix, marker=prefix / COMPLETE)
        (prefix / UNFINISHED).unlink()
    return {}


def _is_interpreter_working(prefix: Path) -> bool:
    # An emptied module can still be imported, so the check uses a name from each module.
    check = "import ensurepip, sqlite3, ssl, venv; ensurepip.version, sqlite3.connect, ssl.SSLContext, venv.create"
    try:
        run_command(str(prefix / "bin" / "python3"), "-I", "-c", check)
    except (ServiceFailed, OSError):
        return False
    return True


def _download_installer(files: Mapping[str, bytes], scratch: str) -> None:
    pip = ["-m", "pip"]
    # Debian and Ubuntu do not install pip with Python. A wheel of pip can be run without installing it.
    if find_spec("pip") is None:
        for filename, data in files.items():
            Path(scratch, filename).write_bytes(data)
            pip = [str(Path(scratch, filename, "pip"))]
    options = ("--disable-pip-version-check", "--no-input", "--progress-bar", "off", "--only-binary", ":all:")
    destination = ("--no-user", "--prefix=", "--root=/", "--target", scratch)
    command = (sys.executable, "-E", *pip, "install", *options, *destination, INSTALLER)
    run_command("env", *_PIP_OVERRIDES, *command)


def _download_python(files: Mapping[str, bytes], prefix: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="download-", dir=prefix) as scratch:
        report_progress(f"installing Python {VERSION} from conda-forge into {prefix}")
        _download_installer(files, scratch)
        run_command(sys.executable, "-I", "-c", INSTALL_PROGRAM, scratch, str(prefix), f"{VERSION}.*")
    run_command(str(prefix / "bin" / "python3"), "-I", "-c", "import ensurepip, sqlite3, ssl, venv")


def main(stream: BinaryIO) -> None:
    """Handle the request in a stream and print the response."""
    handle_request(stream, lambda files, op, root, name: ensure_python_installed(files, root, name))
