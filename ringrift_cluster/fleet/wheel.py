"""Wheels of this package: of the code that runs here, of a commit, or from a file."""

from __future__ import annotations

import hashlib
import importlib.metadata
import io
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from base64 import urlsafe_b64encode
from dataclasses import dataclass
from pathlib import Path

import executors
import ringrift_cluster
import statemachine
from ringrift_cluster.fleet.libraries import PINS_FILE

PROJECT = "ringrift-cluster"
_NAME = re.compile(r"ringrift_cluster-([^-]+)-py3-none-any\.whl")
_VERSION = re.compile(r'^__version__ = "([^"]+)"$', re.MULTILINE)


class NoWheel(Exception):  # noqa: N818 - an answer
    """Why there is no wheel, in one sentence."""


@dataclass(frozen=True)
class Wheel:
    """A release, ready to be installed."""

    filename: str
    data: bytes

    @property
    def version(self) -> str:
        """As the nodes that run it say it."""
        found = _NAME.fullmatch(self.filename)
        return found[1] if found else ""

    @property
    def release(self) -> str:
        """Its id: two wheels of one version are two releases."""
        return f"{self.version}-{hashlib.sha256(self.data).hexdigest()[:8]}"


def find(what: str) -> Wheel:
    """The wheel of a file or of a commit; of the code that runs here when nothing is named. Raises NoWheel."""
    path = Path(what).expanduser()
    if not what:
        return of_this_code()
    if what.endswith(".whl") or path.is_file():
        if not _NAME.fullmatch(path.name):
            raise NoWheel(
                f"{path.name} is no wheel of {PROJECT}; they are called ringrift_cluster-VERSION-py3-none-any.whl"
            )
        try:
            return Wheel(path.name, path.read_bytes())
        except OSError as error:
            raise NoWheel(f"{path} cannot be read: {error.strerror}") from error
    return of_commit(what, Path.cwd())


def of_this_code(version: str = ringrift_cluster.__version__) -> Wheel:
    """Pack the packages of this process. What they need is as it was when they were installed here."""
    try:
        told = importlib.metadata.distribution(PROJECT)
    except importlib.metadata.PackageNotFoundError:
        raise NoWheel(f"{PROJECT} is not installed here; name a wheel, or a commit of its repository") from None
    files: dict[str, bytes] = {}
    for package in (ringrift_cluster, executors, statemachine):
        folder = Path(str(package.__file__)).parent
        for path in sorted(folder.rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                files[f"{folder.name}/{path.relative_to(folder).as_posix()}"] = path.read_bytes()
    init = "ringrift_cluster/__init__.py"
    files[init] = _stamped(files[init].decode(), version).encode()
    info = f"ringrift_cluster-{version}.dist-info"
    metadata = re.sub(r"(?m)^Version: .*$", f"Version: {version}", told.read_text("METADATA") or "", count=1)
    files[f"{info}/METADATA"] = re.sub(r"(?m)^License-File: .*\n", "", metadata).encode()
    files[f"{info}/entry_points.txt"] = (told.read_text("entry_points.txt") or "").encode()
    files[f"{info}/WHEEL"] = b"Wheel-Version: 1.0\nGenerator: ringrift-node\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    digests = {
        name: urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=") for name, data in files.items()
    }
    record = [f"{name},sha256={digests[name]},{len(data)}\n" for name, data in files.items()]
    files[f"{info}/RECORD"] = "".join([*record, f"{info}/RECORD,,\n"]).encode()
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            # With a fixed time the same code is the same release.
            archive.writestr(zipfile.ZipInfo(name, (2020, 1, 1, 0, 0, 0)), data, zipfile.ZIP_DEFLATED)
    return Wheel(f"ringrift_cluster-{version}-py3-none-any.whl", packed.getvalue())


def of_commit(ref: str, checkout: Path) -> Wheel:
    """Build a commit of a checkout. Its version ends in the commit, as in `0.2.0+g1a2b3c4`. Raises NoWheel."""
    wanted = ("rev-parse", "--verify", "--short=7", "--end-of-options", f"{ref}^{{commit}}")
    try:
        commit = _run("git", "-C", str(checkout), *wanted)
    except NoWheel:
        raise NoWheel(f"{ref!r} is neither a wheel nor a commit of the checkout in {checkout}") from None
    top = _run("git", "-C", str(checkout), "rev-parse", "--show-toplevel").decode().strip()
    short = commit.decode().strip()
    tree = _run("git", "-C", top, "archive", "--format=tar", short)
    with tempfile.TemporaryDirectory() as folder:
        _extract_files(tree, Path(folder))
        init = Path(folder) / "ringrift_cluster" / "__init__.py"
        if not init.exists():
            raise NoWheel(f"{top} is no checkout of {PROJECT}; run this in one, or name a wheel")
        pins = Path(folder, "constraints.txt")
        if pins.exists():
            shutil.copyfile(pins, Path(folder, PINS_FILE))
        text = init.read_text(encoding="utf-8")
        found = _VERSION.search(text)
        init.write_text(_stamped(text, f"{found[1] if found else '0'}+g{short}"), encoding="utf-8")
        _run(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", folder, folder)
        (path,) = Path(folder).glob("*.whl")
        return Wheel(path.name, path.read_bytes())


def _extract_files(tar: bytes, folder: Path) -> None:
    """Extract the regular files of an archive that lie inside it. Python before 3.11.4 has no extraction filters."""
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        for member in archive:
            path = (folder / member.name).resolve()
            if member.isfile() and path.is_relative_to(folder.resolve()) and (content := archive.extractfile(member)):
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content.read())


def _stamped(text: str, version: str) -> str:
    return _VERSION.sub(f'__version__ = "{version}"', text, count=1)


def _run(*command: str) -> bytes:
    try:
        done = subprocess.run(command, capture_output=True, check=False, stdin=subprocess.DEVNULL)
    except OSError as error:
        raise NoWheel(f"{command[0]} cannot be run: {error.strerror}") from error
    if done.returncode:
        last = done.stderr.decode("utf-8", "replace").strip().rpartition("\n")[2]
        raise NoWheel(f"`{' '.join(command[:4])} ...` failed: {last}")
    return done.stdout
