"""Creates an environment with the Python that a lock requires. The functions block."""

from __future__ import annotations

import contextlib
import platform
import re
import sys
import tempfile
from pathlib import Path

from packaging.specifiers import SpecifierSet

from executors.machine.conda_python import INSTALL_PROGRAM, INSTALLER
from executors.packages.uv_runner import PackageError, UvRunner
from executors.storage.file_copies import remove_tree
from executors.storage.publishing import publish_directory, withdraw_marker


def create_environment(runner: UvRunner, environment: Path, versions: str, pythons_dir: Path) -> None:
    """Use one of the machine's interpreters, or else install one in `pythons_dir`. Raises PackageError and OSError."""
    options = ("--no-project", "--relocatable", "--no-python-downloads", "--python-preference", "system")
    is_own = SpecifierSet(versions).contains(platform.python_version())
    with contextlib.suppress(PackageError):
        runner.run("venv", *options, "--python", sys.executable if is_own else versions, str(environment))
        return
    prefix = pythons_dir / re.sub(r"[^\d.]+", "_", versions)
    if not (prefix / "complete").exists() or not (prefix / "bin/python3").exists():
        withdraw_marker(prefix / "complete")
        remove_tree(prefix)
        prefix.mkdir(parents=True)
        try:
            with tempfile.TemporaryDirectory(dir=prefix) as scratch:
                runner.leave_project().run("pip", "install", "-p", sys.executable, "--target", scratch, INSTALLER)
                runner.run_program(sys.executable, "-I", "-c", INSTALL_PROGRAM, scratch, str(prefix), versions)
        except PackageError as error:
            raise PackageError(
                f"this machine lacks Python {versions}; install it on the PATH, allow access to conda-forge, or name "
                f"another version in the project's .python-version. The download failed: {error}"
            ) from error
        publish_directory(prefix, marker=prefix / "complete")
    runner.run("venv", *options, "--python", str(prefix / "bin/python3"), str(environment))


def read_python_version(environment: Path) -> str:
    """Return the full version of an environment's interpreter."""
    text = (environment / "pyvenv.cfg").read_text(encoding="utf-8")
    minor, patch = re.findall(r"(?m)^version_info = (\d+\.\d+)(\.\d+)?", text)[0]
    return f"{minor}{patch or '.0'}"
