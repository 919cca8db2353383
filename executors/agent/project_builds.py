"""`ProjectBuildCache`: the code versions that this node has unpacked and built, from which jobs copy their files.

    <data>/projects/NAME/tree     source files and build outputs; never moved, because environments embed the path
    <data>/projects/NAME/build    the build's job directory: shim instructions, logs and exit record
    <data>/projects/NAME/ready    written last; if missing, the version is rebuilt; its mtime is the time of last use

The packages of `[build] packages` are in `<data>/environments`, which `EnvironmentStore` manages.

A version that is built with a model has its own directory, whose NAME starts with the NAME of the version.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from concurrent.futures import Executor
from functools import partial
from pathlib import Path
from typing import Any
from zlib import crc32

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from executors.agent import build_damage
from executors.agent.build_runner import BuildRunner
from executors.agent.concurrency import cancel_and_wait
from executors.gathering import wait_without_cancelling
from executors.jobs import model_build, project_build
from executors.jobs.project_build import BuildFailed, BuildOutOfSpace
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import Clock
from executors.packages import layers
from executors.packages.environment_store import STORE_DIR, EnvironmentStore
from executors.packages.torch_installation import GpuDriver
from executors.process import control as process_control
from executors.storage import packed_tree
from executors.storage.file_copies import remove_tree
from executors.storage.publishing import publish_directory, withdraw_marker
from executors.storage.tar_extraction import TreeArchiveError
from executors.threads import run_in_thread_pool
from statemachine.settings.projects import ProjectVersion

log = logging.getLogger(__name__)

DELETED_SUFFIX = ".gone"
#: Number of builds with a model that a node keeps. It is exceeded only while jobs use more.
MAX_MODEL_BUILDS = 16

FetchFile = Callable[[], Awaitable[Path]]


class CompletedBuildMarker(Struct, frozen=True):
    """The contents of the `ready` file, which marks a completed build."""

    digest: str
    size_bytes: int
    #: The digest of the model that the version was built with, if any.
    model: str = ""
    #: The build's Python environment, relative to its tree, and the fingerprint of that environment's packages.
    environment: str = ""
    packages: str = ""


class ProjectBuildCache:
    """Builds and caches code versions. Use it only from the agent's event loop."""

    def __init__(
        self,
        root: Path,
        *,
        disk: Executor,
        clock: Clock,
        boot_id: str,
        disk_floor: FreeSpaceThreshold,
        program_env_file: Path | None = None,
    ) -> None:
        self._root = root
        self._environments = EnvironmentStore(root.with_name(STORE_DIR))
        self._environment_bytes = 0
        #: Returns the node's GPUs, which determine its build of torch.
        self.read_gpu_driver: Callable[[], GpuDriver] = GpuDriver
        self._disk = disk
        self._clock = clock
        self._runner = BuildRunner(root, disk, clock, boot_id, disk_floor, program_env_file)
        self._list_versions_in_use: Callable[[], Collection[str]] = frozenset
        self._list_models_in_use: Callable[[], Collection[str]] = frozenset
        self._build_lock = asyncio.Lock()
        self._build_tasks: dict[str, asyncio.Task[Path]] = {}
        #: Completed builds, by directory name.
        self._ready: dict[str, CompletedBuildMarker] = {}
        #: The builds of earlier node processes that have not been checked for damage yet.
        self._unchecked_names: set[str] = set()

    @property
    def built_version_digests(self) -> set[str]:
        """The digests of the code versions that are built and ready for jobs."""
        return {build.digest for build in self._ready.values() if not build.model}

    @property
    def size_bytes(self) -> int:
        return self._environment_bytes + sum(build.size_bytes for build in self._ready.values())

    def protect_builds_in_use(
        self, list_versions: Callable[[], Collection[str]], list_models: Callable[[], Collection[str]]
    ) -> None:
        """Never delete the listed versions, or their builds with the listed models. Versions may be prefixes."""
        self._list_versions_in_use = list_versions
        self._list_models_in_use = list_models

    def load_completed_builds(self) -> None:
        """Load the builds that earlier processes of this node completed. Blocking."""
        process_control.ensure_private_dir(self._root)
        for path in self._root.glob("*/ready"):
            with contextlib.suppress(OSError, msgspec.MsgspecError):
                self._ready[path.parent.name] = msgspec.json.decode(path.read_bytes(), type=CompletedBuildMarker)
        self._unchecked_names = set(self._ready)
        self._environment_bytes = self._environments.read_size_bytes()
        self._environments.delete_bytecode_of_jobs()

    async def get_or_build_version(self, version: ProjectVersion, fetch: FetchFile, python: str = "") -> Path:
        """Return the directory of a built code version, building it if necessary. Concurrent callers share one build.

        `fetch` returns the path of the version's archive. `python` is the jobs' interpreter, if the build creates none
        and it is not the node's own. Raises BuildFailed, TreeArchiveError, OSError and any exception from `fetch`.
        """
        driver = self.read_gpu_driver()
        name = await self._choose_build_name(version, python)
        tree, store_dir = self._root / name / "tree", str(self._environments.root) if version.packages else ""
        arguments = (project_build.__name__, str(tree), version.python, python, store_dir, *driver, *version.build)

        def unpack_version(archive: Path) -> None:
            packed_tree.unpack_source_tree(archive, tree)

        return await self._share_build(
            name, partial(self._build_unless_ready, name, version, "", fetch, unpack_version, arguments)
        )

    async def get_or_build_with_model(
        self, version: ProjectVersion, fetch: FetchFile, python: str, model: str, fetch_model: FetchFile
    ) -> Path:
        """Like `get_or_build_version`, but return the directory that was built with the model of this digest.

        A version without `model_build` has one directory for all models.
        """
        if not (commands := version.model_build):
            return await self.get_or_build_version(version, fetch, python)
        commands_checksum = crc32(msgspec.json.encode(commands))
        name = f"{await self._choose_build_name(version, python)}-{model[:16]}-{commands_checksum:08x}"
        folder = self._root / name

        async def build_version_and_model() -> Path:
            # A finished build needs the version too, because it links to the version's Python environment.
            version_tree = await self.get_or_build_version(version, fetch, python)
            if await self._has_build_changed(name):
                await self._withdraw_build(name)
            built_python = await run_in_thread_pool(self._disk, project_build.find_built_python, version, version_tree)
            arguments = (model_build.__name__, str(folder), built_python, *commands)
            prepare = partial(model_build.prepare_model_build, folder, version, version_tree, template_python=python)
            tree = await self._build_unless_ready(name, version, model, fetch_model, prepare, arguments)
            await self._delete_surplus_model_builds()
            return tree

        return await self._share_build(name, build_version_and_model)

    async def _choose_build_name(self, version: ProjectVersion, python: str) -> str:
        """Return the name of a version's directory. A changed build that running jobs still use is left to them."""
        inputs = [*version.build]
        if version.packages:
            inputs += self.read_gpu_driver()  # Other GPUs or another driver may need another build of torch.
        elif python and version.build and not version.python:
            inputs.append(python)
        if version.packages or (version.build and not version.python and not python):
            inputs.append(sys.implementation.cache_tag)  # Compiled modules work only in the node's Python version.
        while True:
            name = f"{version.digest[:16]}-{crc32(msgspec.json.encode(inputs)):08x}"
            if not await self._has_build_changed(name):
                return name
            if not await run_in_thread_pool(self._disk, build_damage.is_build_used_by_process, self._root / name):
                await self._withdraw_build(name)
                return name
            inputs.append(name)

    async def _has_build_changed(self, name: str) -> bool:
        """Return whether a completed build has been deleted, or has other packages than it was completed with."""
        build = self._ready.get(name)
        return build is not None and not await run_in_thread_pool(self._disk, _is_unchanged, self._root / name, build)

    async def _share_build(self, name: str, build: Callable[[], Coroutine[Any, Any, Path]]) -> Path:
        """Wait for a build, and start it unless it is running. The build continues if the caller is cancelled."""
        build_task = self._build_tasks.get(name)
        if build_task is None:
            build_task = self._build_tasks[name] = asyncio.create_task(
                self._retry_with_more_space(build), name=f"build of {name}"
            )
            build_task.add_done_callback(partial(self._on_build_done, name))
        return await wait_without_cancelling(build_task)

    async def _retry_with_more_space(self, build: Callable[[], Coroutine[Any, Any, Path]]) -> Path:
        """A failed build gives its space back, so the node's periodic check may never find the disk low."""
        try:
            return await build()
        except BuildOutOfSpace:
            async with self._build_lock:  # Environments are not deleted during an installation.
                if not await self.delete_unused_builds():
                    raise
        return await build()

    def _on_build_done(self, name: str, build_task: asyncio.Task[Path]) -> None:
        del self._build_tasks[name]
        if not build_task.cancelled() and (error := build_task.exception()) is not None:
            log.warning("event=project_not_built version=%s error=%s", name, error)

    async def _build_unless_ready(
        self,
        name: str,
        version: ProjectVersion,
        model: str,
        fetch: FetchFile,
        prepare: Callable[[Path], None],
        arguments: Sequence[str],
    ) -> Path:
        """Return a build's tree. To build it, pass the fetched file to `prepare` and run `python -m ARGUMENTS`."""
        folder = self._root / name
        if name in self._unchecked_names:
            await self._withdraw_build_if_damaged(name)
            self._unchecked_names.discard(name)
        if name not in self._ready:
            await fetch()  # Download while other versions are being built.
            async with self._build_lock:
                source = await fetch()  # The file may have been evicted in the meantime.
                await run_in_thread_pool(self._disk, self._runner.kill_and_delete_build, folder)
                try:
                    await run_in_thread_pool(self._disk, prepare, source)
                    await self._runner.run_build_command(folder, arguments)
                    self._ready[name] = await run_in_thread_pool(
                        self._disk, _validate_build_and_mark_ready, folder, version, model
                    )
                except BuildFailed, TreeArchiveError, OSError:
                    # Keep a version's build log until the next attempt. Failed builds of models would accumulate.
                    await run_in_thread_pool(self._disk, remove_tree, folder if model else folder / "tree")
                    raise
                finally:
                    self._environment_bytes = await run_in_thread_pool(self._disk, self._environments.read_size_bytes)
            log.info("event=project_built version=%s bytes=%d", name, self._ready[name].size_bytes)
        await run_in_thread_pool(self._disk, os.utime, folder / "ready")
        return folder / "tree"

    async def _withdraw_build_if_damaged(self, name: str) -> None:
        """Mark a build as unbuilt if it or its shared environment has lost data."""
        folder, build = self._root / name, self._ready.get(name)
        if build is None:
            return
        layer = folder / "tree" / build.environment
        if not await run_in_thread_pool(self._disk, self._environments.withdraw_base_if_damaged, layer):
            if not await run_in_thread_pool(self._disk, build_damage.has_build_lost_data, folder, build.size_bytes):
                return
            if await run_in_thread_pool(self._disk, build_damage.is_build_used_by_process, folder):
                return  # The build works for a job that has outlived the node process, and that job needs its files.
        await self._withdraw_build(name)

    async def _withdraw_build(self, name: str) -> None:
        """Mark a build as unbuilt, together with the builds with a model that were copied from it."""
        log.warning("event=project_build_withdrawn version=%s", name)
        # The version comes last, so that the check is repeated after a crash.
        for damaged_name in sorted((other for other in self._ready if other.startswith(name)), reverse=True):
            self._ready.pop(damaged_name, None)
            await run_in_thread_pool(self._disk, withdraw_marker, self._root / damaged_name / "ready")

    async def delete_unused_builds(self, unused_s: float = 0.0) -> int:
        """Delete the builds and environments that no job has used for `unused_s` seconds, and return their number."""
        cutoff_s = self._clock.wall_ms() / 1000 - unused_s
        count = await self._delete_builds([path for used_s, path in self._list_unused_builds() if used_s <= cutoff_s])
        count += await run_in_thread_pool(self._disk, self._environments.delete_unused_environments, cutoff_s)
        self._environment_bytes = await run_in_thread_pool(self._disk, self._environments.read_size_bytes)
        return count

    async def _delete_surplus_model_builds(self) -> None:
        """Delete the least recently used builds with a model, so that `MAX_MODEL_BUILDS` remain."""
        names = {name for name, build in self._ready.items() if build.model}
        surplus_count = len(names) - MAX_MODEL_BUILDS
        if surplus_count > 0:
            unused_paths = [path for _, path in self._list_unused_builds() if path.name in names]
            await self._delete_builds(unused_paths[:surplus_count])

    def _list_unused_builds(self) -> list[tuple[float, Path]]:
        """Return the time of last use and the directory of each build that no job or build needs, oldest first."""
        if not self._root.exists():
            return []
        versions_in_use = tuple(self._list_versions_in_use())
        models_in_use = {"", *self._list_models_in_use()}
        unused_builds = []
        for path in self._root.iterdir():
            # The prefix also matches the version from which a running build with a model copies its files.
            if any(name.startswith(path.name) for name in self._build_tasks):
                continue
            build = self._ready.get(path.name)
            if build is not None and build.digest.startswith(versions_in_use) and build.model in models_in_use:
                continue
            with contextlib.suppress(OSError):
                last_use_marker = path / "ready" if build else path
                unused_builds.append((last_use_marker.stat().st_mtime, path))
        return sorted(unused_builds)

    async def _delete_builds(self, paths: Sequence[Path]) -> int:
        """Delete the directories of builds, and return how many were deleted."""
        to_delete = []
        for path in paths:
            with contextlib.suppress(OSError):
                # Rename immediately, so that a job that arrives during the deletion repeats the build.
                to_delete.append(
                    path if path.suffix == DELETED_SUFFIX else path.rename(path.with_suffix(DELETED_SUFFIX))
                )
                self._ready.pop(path.name, None)
        for path in to_delete:
            await run_in_thread_pool(self._disk, self._runner.kill_and_delete_build, path)
        return len(to_delete)

    async def close(self) -> None:
        """Cancel all builds in progress."""
        await cancel_and_wait(*self._build_tasks.values())


def _is_unchanged(folder: Path, build: CompletedBuildMarker) -> bool:
    """Return whether a completed build still exists with the same packages. Blocking."""
    if not (folder / "ready").exists():
        return False
    return not build.environment or layers.fingerprint_packages(folder / "tree" / build.environment) == build.packages


def _validate_build_and_mark_ready(folder: Path, version: ProjectVersion, model: str) -> CompletedBuildMarker:
    """Validate a build, measure its size and write its `ready` file. Blocking. Raises BuildFailed and OSError."""
    tree = folder / "tree"
    if version.python and not os.access(tree / version.python, os.X_OK):
        raise BuildFailed(f"the build did not create the executable {version.python}")
    marker = CompletedBuildMarker(version.digest, build_damage.measure_build_bytes(folder), model)
    if python := project_build.find_built_python(version, tree):
        environment = project_build.get_python_environment_dir(python)
        marker = replace(marker, environment=environment, packages=layers.fingerprint_packages(tree / environment))
    publish_directory(folder, marker=folder / "ready", content=msgspec.json.encode(marker))
    return marker
