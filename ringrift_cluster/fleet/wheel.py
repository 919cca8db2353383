"""Obtains a wheel of this package from the running code, a Git commit or a wheel file."""

from __future__ import annotations

import hashlib
import importlib.metadata
import io
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import zipfile
import zlib
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import executors
import ringrift_cluster
import statemachine
from executors.storage.secret_files import detect_secret
from executors.storage.tar_extraction import ExtractionRules, extract_members, is_safe_relative_path
from ringrift_cluster.errors import InvalidInputError
from ringrift_cluster.fleet.libraries import PINS_FILE
from statemachine.feature_levels import BASE_LEVEL

PROJECT = "ringrift-cluster"
_NAME = re.compile(r"ringrift_cluster-([^-]+)-py3-none-any\.whl")
_VERSION = re.compile(r'^__version__ = "([^"]+)"$', re.MULTILINE)
_LEVEL_LIMIT = re.compile(rb"^(MINIMUM|SUPPORTED)_FEATURE_LEVEL = (\d+)", re.MULTILINE)


class WheelUnavailable(InvalidInputError):  # noqa: N818 - named after the outcome
    """A wheel could not be found or built."""


@dataclass(frozen=True)
class Wheel:
    """A wheel file that contains a release."""

    filename: str
    data: bytes

    @property
    def version(self) -> str:
        """The version that nodes report when they run this wheel."""
        match = _NAME.fullmatch(self.filename)
        return match[1] if match else ""

    @property
    def release(self) -> str:
        """The release ID. It includes a content hash, so different wheels of one version have different IDs."""
        return f"{self.version}-{hashlib.sha256(self.data).hexdigest()[:8]}"

    def read_feature_levels(self) -> range:
        """Return the feature levels at which the release operates. Raises WheelUnavailable."""
        try:
            with zipfile.ZipFile(io.BytesIO(self.data)) as archive:
                # The constants are in different modules in different releases.
                names = [name for name in archive.namelist() if re.fullmatch(r"statemachine/.*\.py", name)]
                limits = dict(_LEVEL_LIMIT.findall(b"\n".join(map(archive.read, names))))
            return range(int(limits.get(b"MINIMUM", BASE_LEVEL)), int(limits[b"SUPPORTED"]) + 1)
        except (zipfile.BadZipFile, zlib.error, KeyError) as error:
            raise WheelUnavailable(f"{self.filename} is damaged or incomplete; build or download it again") from error


def find_or_build_wheel(source: str) -> Wheel:
    """Return the wheel for a file path or a commit, or for the running code if `source` is empty.

    Raises WheelUnavailable.
    """
    if not source:
        return build_wheel_from_running_code()
    wheel = _read_or_build_wheel(source)
    if is_release_too_old(wheel.version):
        raise WheelUnavailable(f"cannot deploy release {wheel.version}; name 0.5.0 or later, or install it by hand")
    return wheel


def is_release_too_old(version: str) -> bool:
    """Return whether a release lacks the commands with which `fleet` starts and restores a node."""
    return re.match(r"0\.[0-4]\.", version) is not None


def _read_or_build_wheel(source: str) -> Wheel:
    path = Path(source).expanduser()
    if source.endswith(".whl") or path.is_file():
        if not _NAME.fullmatch(path.name):
            raise WheelUnavailable(
                f"{path.name} is not a {PROJECT} wheel; expected the name ringrift_cluster-VERSION-py3-none-any.whl"
            )
        try:
            return Wheel(path.name, path.read_bytes())
        except OSError as error:
            raise WheelUnavailable(f"cannot read {path}: {error.strerror}") from error
    return build_wheel_from_commit(source, Path.cwd())


def build_wheel_from_running_code(version: str = ringrift_cluster.__version__) -> Wheel:
    """Build a wheel from the running code. Its dependency list comes from the installed package metadata."""
    try:
        distribution = importlib.metadata.distribution(PROJECT)
    except importlib.metadata.PackageNotFoundError:
        raise WheelUnavailable(
            f"{PROJECT} is not installed here; specify a wheel or a commit of its repository"
        ) from None
    files: dict[str, bytes] = {}
    for package in (ringrift_cluster, executors, statemachine):
        folder = Path(str(package.__file__)).parent
        for path in sorted(folder.rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                files[f"{folder.name}/{path.relative_to(folder).as_posix()}"] = path.read_bytes()
    _refuse_credentials(files, str(Path(ringrift_cluster.__file__).parents[1]))
    init = "ringrift_cluster/__init__.py"
    files[init] = _replace_version(files[init].decode(), version).encode()
    info = f"ringrift_cluster-{version}.dist-info"
    metadata = re.sub(r"(?m)^Version: .*$", f"Version: {version}", distribution.read_text("METADATA") or "", count=1)
    files[f"{info}/METADATA"] = re.sub(r"(?m)^License-File: .*\n", "", metadata).encode()
    files[f"{info}/entry_points.txt"] = (distribution.read_text("entry_points.txt") or "").encode()
    files[f"{info}/WHEEL"] = b"Wheel-Version: 1.0\nGenerator: ringrift-node\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    digests = {
        name: urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=") for name, data in files.items()
    }
    record = [f"{name},sha256={digests[name]},{len(data)}\n" for name, data in files.items()]
    files[f"{info}/RECORD"] = "".join([*record, f"{info}/RECORD,,\n"]).encode()
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            # Use a fixed timestamp, so that the same code always has the same release ID.
            archive.writestr(zipfile.ZipInfo(name, (2020, 1, 1, 0, 0, 0)), data, zipfile.ZIP_DEFLATED)
    return Wheel(f"ringrift_cluster-{version}-py3-none-any.whl", buffer.getvalue())


def build_wheel_from_commit(ref: str, checkout: Path) -> Wheel:
    """Build a wheel from a Git commit, with a version such as `0.2.0+g1a2b3c4`. Raises WheelUnavailable."""
    arguments = ("rev-parse", "--verify", "--short=7", "--end-of-options", f"{ref}^{{commit}}")
    try:
        commit = _run_command("git", "-C", str(checkout), *arguments)
    except WheelUnavailable:
        raise WheelUnavailable(f"{ref!r} is neither a wheel nor a commit of the repository in {checkout}") from None
    repo_root = _run_command("git", "-C", str(checkout), "rev-parse", "--show-toplevel").decode().strip()
    short_hash = commit.decode().strip()
    tree = _run_command("git", "-C", repo_root, "archive", "--format=tar", short_hash)
    with tempfile.TemporaryDirectory() as folder:
        _extract_files(tree, Path(folder))
        init = Path(folder) / "ringrift_cluster" / "__init__.py"
        if not init.exists():
            raise WheelUnavailable(
                f"{repo_root} is not a checkout of {PROJECT}; run this command in a checkout or specify a wheel"
            )
        pins = Path(folder, "constraints.txt")
        if pins.exists():
            shutil.copyfile(pins, Path(folder, PINS_FILE))
        text = init.read_text(encoding="utf-8")
        match = _VERSION.search(text)
        init.write_text(_replace_version(text, f"{match[1] if match else '0'}+g{short_hash}"), encoding="utf-8")
        _run_command(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", folder, folder)
        (path,) = Path(folder).glob("*.whl")
        with zipfile.ZipFile(path) as archive:
            _refuse_credentials({name: archive.read(name) for name in archive.namelist()}, f"commit {short_hash}")
        return Wheel(path.name, path.read_bytes())


def _refuse_credentials(files: Mapping[str, bytes], origin: str) -> None:
    """Raise WheelUnavailable if a user has left a credential in the package, such as beside an example provider."""
    for name, data in files.items():
        if reason := detect_secret(name, io.BytesIO(data)):
            raise WheelUnavailable(
                f"{name} in {origin} {reason}, and every machine would receive it; move the file out of the package"
            )


def read_bundled_pip_wheel() -> dict[str, bytes]:
    """Return this interpreter's bundled pip wheel as {file name: content}, or an empty dictionary if it has none."""
    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    for directory in (bundled, Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled)):
        for path in directory.glob("pip-*.whl"):
            return {path.name: path.read_bytes()}
    return {}


def _extract_files(tar: bytes, folder: Path) -> None:
    """Extract an archive's regular files, skipping links and paths outside `folder`."""
    with tarfile.open(fileobj=io.BytesIO(tar)) as archive:
        files = [member for member in archive if member.isfile() and is_safe_relative_path(member.name)]
        extract_members(archive, files, folder, ExtractionRules())


def _replace_version(text: str, version: str) -> str:
    return _VERSION.sub(f'__version__ = "{version}"', text, count=1)


def _run_command(*command: str) -> bytes:
    try:
        result = subprocess.run(command, capture_output=True, check=False, stdin=subprocess.DEVNULL)
    except OSError as error:
        raise WheelUnavailable(f"cannot run {command[0]}: {error.strerror}") from error
    if result.returncode:
        last_line = result.stderr.decode("utf-8", "replace").strip().rpartition("\n")[2]
        raise WheelUnavailable(f"`{' '.join(command[:4])} ...` failed: {last_line}")
    return result.stdout
