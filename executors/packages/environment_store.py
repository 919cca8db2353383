"""The shared Python environments of one machine: one for each lock, interpreter and build of torch.

    ROOT/KEY/venv       the packages, as hard links into the cache; never the target of a later installation
    ROOT/KEY/ready      written last; its mtime is the time of last use
    ROOT/KEY/users/     a link to each source tree that uses the environment, which is kept while one of them exists
    ROOT/cache          uv's downloads
    ROOT/source-cache   the tools that build projects' own directories; syncing the large cache would delay each edit
    ROOT/pythons        the interpreters that the machine lacked
    ROOT/lock           held during each use of uv and each deletion
    ROOT/size           the bytes of all of the above

The methods block.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import stat
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from executors.packages import installation, interpreters, layers, lock_file, torch_installation, uv_runner
from executors.packages.requirements_file import RequirementsFile, read_requirements_file
from executors.packages.torch_installation import GpuDriver
from executors.packages.uv_runner import UvRunner
from executors.storage.disk_errors import exists_or_raise
from executors.storage.file_copies import BASE_LINK, remove_tree
from executors.storage.publishing import publish_directory, withdraw_marker

#: The directory of the store, in a node's data directory or in the user's cache directory.
STORE_DIR = "environments"
#: The environment of a code version that has a lock, relative to its tree.
PROJECT_ENVIRONMENT = ".venv"
_KEY_CHARS = 20
#: Matches the requirement of a directory of the project in a lock of release 0.9.0.
_OWN_LINE = re.compile(r"(?:-e +|\S+ @ +)?\.(?![^;]*\.(?:whl|zip|tar\.gz|tgz|tar\.bz2)(?:[ \[]|$))")


class EnvironmentStore:
    def __init__(self, root: Path, driver: GpuDriver | None = None) -> None:
        """`driver` is None outside a node, where every GPU of the machine counts."""
        self.root = root
        self.driver = driver

    @contextlib.contextmanager
    def _hold_lock(self, flags: int = 0) -> Iterator[None]:
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        with (self.root / "lock").open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | flags)
            yield

    @contextlib.contextmanager
    def use_uv(self, cwd: Path, own_options: Sequence[str]) -> Iterator[UvRunner]:
        """Yield a runner whose downloads later installations reuse."""
        with self._hold_lock(), uv_runner.use_cache(self.root / "cache", cwd, os.environ, own_options) as runner:
            yield runner

    def install_locked_packages(self, tree: Path, variables: Mapping[str, str]) -> None:
        """Give a source tree its `PROJECT_ENVIRONMENT`. Raises PackageError and OSError."""
        lock = lock_file.read_lock(tree)
        resolution = lock.resolutions.get("", {"packages": []})
        machine = torch_installation.describe_machine(lock, self.driver)
        content = lock._replace(inputs="") if lock.resolutions else lock  # A resolution has its files' hashes.
        identity = (content, os.path.realpath(sys.executable), sys.version_info[:2], machine)
        folder = self.root / hashlib.sha256(repr(identity).encode()).hexdigest()[:_KEY_CHARS]
        cwd, shared = lock_file.find_working_dir(tree, lock.source), folder / "venv"
        source = RequirementsFile([], [line for line in lock.lines if line.startswith("--")], [])
        if lock.resolutions and not lock_file.is_toml_source(lock.source):
            source = read_requirements_file(tree.absolute() / lock.source)
        with self._hold_lock():
            if not _is_unchanged(folder):
                withdraw_marker(folder / "ready")
                remove_tree(shared)
                try:
                    with uv_runner.use_cache(self.root / "cache", cwd, variables, source.options) as runner:
                        interpreters.create_environment(runner, shared, lock.python, self.root / "pythons")
                        shared_lock = lock._replace(lines=tuple(x for x in lock.lines if not _OWN_LINE.match(x)))
                        torch_installation.SharedInstaller(runner, shared, shared_lock, tree, source).install(machine)
                    self._finish_environment(folder)
                finally:
                    self._record_size()
            _record_user(folder, tree)
            layers.create_layer(shared, layer := tree / PROJECT_ENVIRONMENT)
            packages = installation.select_packages(resolution, interpreters.read_python_version(shared))
            own_packages = [package for package in packages if "directory" in package]
            if names := [*lock.own_packages, *(package["name"] for package in own_packages)]:
                with uv_runner.use_cache(self.root / "source-cache", cwd, variables, source.options) as runner:
                    installation.install_packages(runner, layer, own_packages, tree, source)
                    if lock.lines:
                        lines = "\n".join([*source.options, *filter(_OWN_LINE.match, lock.lines)])
                        runner.run("pip", "install", "-p", f"{layer}/bin/python", "--no-deps", "-r", "-", stdin=lines)
                    # Only the build tools are of use to the next version.
                    runner.run("cache", "clean", *names)

    def _finish_environment(self, folder: Path) -> None:
        """Make the files read-only, and mark the environment as ready. Jobs compile the few modules that they use."""
        size_by_inode = {}
        for path, status in _iter_regular_files(folder / "venv"):
            size_by_inode[status.st_ino] = status.st_size
            if status.st_mode & 0o222:  # A write would reach every environment that links to the file.
                os.chmod(path, stat.S_IMODE(status.st_mode) & ~0o222)  # noqa: PTH101
        content = f"{layers.fingerprint_packages(folder / 'venv')} {sum(size_by_inode.values())}"
        publish_directory(folder, marker=folder / "ready", content=content.encode())

    def delete_bytecode_of_jobs(self) -> None:
        """Python does not sync bytecode, and cannot import a module whose bytecode a power cut has truncated."""
        for path in self.root.glob("*/venv/lib/**/__pycache__/*.pyc"):
            with contextlib.suppress(OSError):
                if _is_bytecode_of_job(path.name, path.lstat()):
                    path.unlink()

    def withdraw_base_if_damaged(self, layer: Path) -> bool:
        """Return whether the shared environment of a layer has lost data, and make its next use install it again."""
        folder = (layer / BASE_LINK).resolve().parent
        if folder.parent != self.root.resolve():
            return False
        try:
            completed_bytes = int((folder / "ready").read_text().split()[1])
        except FileNotFoundError:
            return True
        if _measure_bytes(folder / "venv") >= completed_bytes:
            return False
        with self._hold_lock():
            # The cache and the other environments have the same files.
            remove_tree(self.root / "cache")
            withdraw_marker(folder / "ready")
        return True

    def read_size_bytes(self) -> int:
        try:
            return int((self.root / "size").read_text())
        except OSError, ValueError:
            return 0

    def _record_size(self) -> None:
        (self.root / "size").write_text(str(_measure_bytes(self.root)))

    def delete_unused_environments(self, cutoff_s: float) -> int:
        """Delete the environments that no tree has and that were last used by the wall-clock time `cutoff_s`.

        Return how many were deleted. Nothing is deleted during an installation. Raises OSError.
        """
        if not self.root.is_dir():
            return 0
        with contextlib.suppress(BlockingIOError), self._hold_lock(fcntl.LOCK_NB):
            folders = [path for path in self.root.glob("?" * _KEY_CHARS) if not path.is_symlink()]
            unused_folders = [folder for folder in folders if _is_unused_since(folder, cutoff_s)]
            for folder in unused_folders:
                withdraw_marker(folder / "ready")
                remove_tree(folder)
            if unused_folders:
                self._delete_unlinked_downloads(has_environments=len(folders) > len(unused_folders))
                self._record_size()
            return len(unused_folders)
        return 0

    def _delete_unlinked_downloads(self, *, has_environments: bool) -> None:
        """Delete the packages from the cache that have a version which no environment links to."""
        cache = self.root / "cache"
        remove_tree(self.root / "source-cache")
        if not has_environments:
            for marker in self.root.glob("pythons/*/complete"):
                withdraw_marker(marker)
            remove_tree(self.root / "pythons")
        if not has_environments or uv_runner.is_cache_suspect(cache):
            remove_tree(cache)
            return
        metadata_files = cache.glob("archive-*/*/*.dist-info/METADATA")
        names = {file.parent.name.partition("-")[0] for file in metadata_files if file.stat().st_nlink == 1}
        if names:  # Without a name, uv would delete the whole cache.
            with uv_runner.use_cache(cache, self.root, os.environ, ()) as runner:
                runner.run("cache", "clean", *sorted(names))


def _is_unchanged(folder: Path) -> bool:
    try:
        fingerprint = (folder / "ready").read_text().partition(" ")[0]
    except FileNotFoundError:
        return False
    return fingerprint == layers.fingerprint_packages(folder / "venv") and (folder / "venv/bin/python").exists()


def _record_user(folder: Path, tree: Path) -> None:
    (folder / "users").mkdir(exist_ok=True)
    for link in (folder / "users").iterdir():
        if not exists_or_raise(link):
            link.unlink()
    link = folder / "users" / hashlib.sha256(os.fsencode(tree)).hexdigest()[:_KEY_CHARS]
    link.unlink(missing_ok=True)
    link.symlink_to(tree.absolute())
    publish_directory(folder / "users")
    os.utime(folder / "ready")


def _is_unused_since(folder: Path, cutoff_s: float) -> bool:
    if any(exists_or_raise(link) for link in folder.glob("users/*")):
        return False
    marker = folder / "ready"
    return (marker if marker.exists() else folder).stat().st_mtime <= cutoff_s


def _iter_regular_files(directory: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the files except the bytecode of jobs, which could hide a loss. `Path` objects are too slow here."""
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # A job has renamed a temporary file.
                status = os.lstat(path := f"{folder}/{name}")
                if stat.S_ISREG(status.st_mode) and not _is_bytecode_of_job(name, status):
                    yield path, status


def _is_bytecode_of_job(name: str, status: os.stat_result) -> bool:
    """A finished environment has no writable files, and a wheel's own bytecode has a second link in the cache."""
    return name.endswith(".pyc") and bool(status.st_mode & stat.S_IWUSR) and status.st_nlink == 1


def _measure_bytes(directory: Path) -> int:
    """Return the size of the files in a directory. A file with several hard links counts once."""
    return sum({status.st_ino: status.st_size for _, status in _iter_regular_files(directory)}.values())
