"""Installs the cluster's release on a machine that ran a join line, and replaces itself with the node.

This is the main module of the installer that `join_line` builds. It starts on Python 3.7, and imports the other modules
only on an interpreter that they support. Several nodes on one machine share the installation.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from pathlib import Path

NAME = "joined"
#: Equals `private_python.VERSION`, which cannot be imported on every interpreter.
PYTHON_VERSION = "3.14"
_CHECK = f"import sys, venv, ensurepip; sys.exit(not sys.version.startswith('{PYTHON_VERSION}.'))"


class ProgressToStderrWriter(io.TextIOBase):
    """Converts the progress messages that are meant for `fleet install` into plain lines on stderr."""

    def write(self, text: str) -> int:
        _, quote, rest = text.partition('"')
        if quote:
            sys.stderr.write(f"ringrift-node: {json.loads(quote + rest)}\n")
        return len(text)


def _can_python_run_node(python: str) -> bool:
    return subprocess.run([python, "-I", "-c", _CHECK], capture_output=True, check=False).returncode == 0


def _find_python(files: dict[str, bytes], root: str) -> str:
    """Return an interpreter that can run a node, and install one if the machine has none."""
    for python in filter(None, (sys.executable, shutil.which(f"python{PYTHON_VERSION}"))):
        if _can_python_run_node(python):
            return python
    if sys.version_info < (3, 10):  # noqa: UP036 - this module also runs on older versions
        sys.exit(f"ringrift-node: the installer needs Python 3.10 or newer, but found {sys.version.split()[0]}")
    from ringrift_cluster.fleet import node_service, private_python

    pip = {Path(name).name: data for name, data in files.items() if name.startswith("pip-wheel/")}
    private_python.ensure_python_installed(pip, root, NAME)
    return str(node_service.resolve_node_directory(root, NAME) / private_python.DIRECTORY / "bin" / "python3")


def _install_bundled_release(files: dict[str, bytes], root: str, extras: str) -> str:
    """Install the release unless it is installed, and return its interpreter."""
    from ringrift_cluster.fleet import node_service, on_machine

    path = next(name for name in files if name.startswith("release/"))
    _, release, wheel = path.split("/")

    class SharedInstallation(on_machine.NodeInstallation):
        """An installation without a configuration file or a service."""

        def _get_cuda_visible_devices(self) -> str | None:
            return os.environ.get("CUDA_VISIBLE_DEVICES")

        def add_release(self) -> str:
            with node_service.lock_installation(self.folder):
                self._install_wheel_as_release(files[path], wheel, release, extras)
                self._delete_old_releases(release)
            return str(self._resolve_releases_directory() / release / "bin" / "python")

    return SharedInstallation(root, NAME).add_release()


def main(installer: Path, arguments: list[str]) -> None:
    """Install the release from the file `installer`, delete that file, and start the node."""
    parser = argparse.ArgumentParser(prog="ringrift-node", allow_abbrev=False, add_help=False)
    parser.add_argument("--dir", default="~/.local/share/ringrift")
    parser.add_argument("--extra", default="")
    options, serve_options = parser.parse_known_args(arguments)
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # PID 1 ignores it by default.
    environment = dict(os.environ)
    os.environ.pop("RINGRIFT_JOIN", None)  # pip and the build scripts of packages have no use for the secret.
    # The node keeps these variables, because the programs of its jobs may need them.
    search_variables = [name for name in ("PYTHONHOME", "PYTHONPATH") if os.environ.pop(name, "")]
    try:
        with zipfile.ZipFile(installer) as archive, contextlib.redirect_stdout(ProgressToStderrWriter()):
            files = {name: archive.read(name) for name in archive.namelist() if name.endswith(".whl")}
            python = _find_python(files, options.dir)
            if python != sys.executable:
                os.execve(python, [python, "-I", str(installer), *arguments], environment)  # noqa: S606
            python = _install_bundled_release(files, options.dir, options.extra)
    except Exception as error:  # noqa: BLE001 - ServiceFailed cannot be imported on every interpreter
        sys.exit(f"ringrift-node: the installation failed: {error}")
    finally:
        installer.unlink()
    for name in search_variables:
        sys.stderr.write(
            f"ringrift-node: {name}={environment[name]} can replace the node's modules; "
            f"if an import fails, set {name} to an empty value\n"
        )
    os.execve(python, [python, "-P", "-m", "ringrift_cluster", "serve", *serve_options], environment)  # noqa: S606


# Only a downloaded installer may delete itself.
if __name__ == "__main__" and sys.argv[0].endswith(".pyz"):
    main(Path(sys.argv[0]), sys.argv[1:])
