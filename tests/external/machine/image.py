"""Builds the guest's disk: a cached base with Debian and the libraries, and the working tree on top of that base."""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from ringrift_cluster.fleet.wheel import build_wheel_from_running_code
from tests.external.containers.terminal import ROOT
from tests.support.release_check.catalog import require_programs, require_root

CACHE = Path(os.environ.get("RINGRIFT_TEST_MACHINE_CACHE", ROOT / ".cache" / "machine")).absolute()
BUILD_BASE = Path(__file__).with_name("build_base.sh")
BUILD_DISK = Path(__file__).with_name("build_disk.sh")
PROGRAMS = ("qemu-system-x86_64", "qemu-img", "mmdebstrap", "mke2fs", "micromamba", "socat", "ssh")


def build_image(directory: Path) -> Path:
    """Fill an empty directory with the files that `Guest` boots, and return the directory."""
    _require_suitable_host()
    base = _build_base_if_missing()
    _copy_working_tree(directory / "source")
    wheel = build_wheel_from_running_code()
    (directory / wheel.filename).write_bytes(wheel.data)
    # The host runs this copy, so that an edit during a run cannot give the host and the guest different releases.
    shutil.unpack_archive(directory / wheel.filename, directory / "release", "zip")
    subprocess.run(["unshare", "--mount", BUILD_DISK, base, wheel.filename, wheel.release], cwd=directory, check=True)
    return directory


def _require_suitable_host() -> None:
    problems = [require_root(), require_programs(*PROGRAMS)()]
    # The host downloads the wheels for the guest, and runs the guest's programs in a chroot.
    if (platform.machine(), sys.version_info[:2]) != ("x86_64", (3, 14)):
        problems.append(f"needs Python 3.14 on x86_64, not {platform.python_version()} on {platform.machine()}")
    if any(problems):
        raise RuntimeError(
            f"cannot build the guest: {'; '.join(filter(None, problems))}; see docs/internals/testing.md"
        )


def _list_requirements() -> list[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    return [*project["project"]["dependencies"], *project["build-system"]["requires"]]


def _hash_base_inputs() -> str:
    inputs = [BUILD_BASE.read_text(), (ROOT / "constraints.txt").read_text(), *_list_requirements()]
    return hashlib.sha256("\0".join(inputs).encode()).hexdigest()[:16]


def _build_base_if_missing() -> Path:
    base = CACHE / _hash_base_inputs()
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not base.exists():
            draft = CACHE / "draft"
            shutil.rmtree(draft, ignore_errors=True)
            draft.mkdir()
            command = [BUILD_BASE, sys.executable, ROOT / "constraints.txt", *_list_requirements()]
            # The namespace keeps an interrupted mmdebstrap from leaving /dev and /proc mounted in the draft.
            subprocess.run(["unshare", "--mount", *command], cwd=draft, check=True)
            draft.rename(base)
    return base


def _copy_working_tree(destination: Path) -> None:
    list_files = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(list_files, cwd=ROOT, text=True).split("\0")[:-1]:
        if (ROOT / name).exists():
            (destination / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, destination / name, follow_symlinks=False)
