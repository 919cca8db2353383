"""`ProjectBuilds`: the versions of projects that this node has unpacked and built, for its jobs to copy.

    <data>/projects/NAME/tree     the files, and what the build made; at this place for good, since environments know it
    <data>/projects/NAME/build    the build as a job of its own: order, logs, exit record
    <data>/projects/NAME/ready    written last: without it all that is made anew; its time is that of the last use

A build runs under a shim like a job. So a node that ends, or dies, leaves nothing of it behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
import sys
from collections.abc import Awaitable, Callable, Collection
from concurrent.futures import Executor
from functools import partial
from pathlib import Path
from zlib import crc32

import msgspec
from msgspec import Struct

from executors.jobs import project_build
from executors.jobs.project_build import BuildFailed
from executors.machine.disk_floor import DiskFloor
from executors.machine.host import Clock
from executors.process import control as process_control
from executors.process import shim_client
from executors.process.shim_client import ShimOrder
from executors.storage import packed_tree
from executors.storage.durable_files import write_atomically
from executors.storage.file_copies import remove_tree
from executors.storage.packed_tree import BadTree
from executors.threads import on_thread
from statemachine.settings.projects import ProjectVersion

log = logging.getLogger(__name__)

#: how long a build may take
BUILD_S = 3_600.0
#: its shim ends it when this node has not renewed its lease for so long
LEASE_S, RENEW_S = 120.0, 10.0
GONE = ".gone"


class Ready(Struct, frozen=True):
    """The file `ready`."""

    digest: str
    size_bytes: int


class ProjectBuilds:
    """Belongs to the agent's loop. `in_use` returns the versions of the jobs that are not over."""

    def __init__(
        self,
        root: Path,
        in_use: Callable[[], Collection[str]],
        *,
        disk: Executor,
        clock: Clock,
        boot_id: str,
        disk_floor: DiskFloor,
    ) -> None:
        self._root = root
        self._disk = disk
        self._clock = clock
        self._boot_id = boot_id
        self._disk_floor = disk_floor
        self._in_use = in_use
        self._alone = asyncio.Lock()
        self._making: dict[str, asyncio.Task[Path]] = {}
        #: by the name of the folder
        self._ready: dict[str, Ready] = {}

    @property
    def ready(self) -> set[str]:
        """The versions that jobs can begin with at once."""
        return {one.digest for one in self._ready.values()}

    @property
    def size_bytes(self) -> int:
        return sum(one.size_bytes for one in self._ready.values())

    def find(self) -> None:
        """Find what earlier processes of this node have built; blocks."""
        process_control.private_dir(self._root)
        for path in self._root.glob("*/ready"):
            with contextlib.suppress(OSError, msgspec.MsgspecError):
                self._ready[path.parent.name] = msgspec.json.decode(path.read_bytes(), type=Ready)

    async def tree(self, version: ProjectVersion, fetch: Callable[[], Awaitable[Path]]) -> Path:
        """The built files of a version. Who asks for one that is being made waits for that; it is never made twice.

        Raises BuildFailed, BadTree, OSError, and what `fetch` raises, which gets the packed file.
        """
        name = f"{version.digest[:16]}-{crc32(msgspec.json.encode(version.build)):08x}"
        making = self._making.get(name)
        if making is None:
            making = self._making[name] = asyncio.create_task(self._tree(name, version, fetch), name=f"build of {name}")
            making.add_done_callback(partial(self._made, name))
        return await asyncio.shield(making)

    def _made(self, name: str, making: asyncio.Task[Path]) -> None:
        del self._making[name]
        if not making.cancelled() and (error := making.exception()) is not None:
            log.warning("event=project_not_built version=%s error=%s", name, error)

    async def _tree(self, name: str, version: ProjectVersion, fetch: Callable[[], Awaitable[Path]]) -> Path:
        folder = self._root / name
        if name not in self._ready or not await on_thread(self._disk, (folder / "ready").exists):
            self._ready.pop(name, None)
            await fetch()  # while others are built
            async with self._alone:
                packed = await fetch()  # it may have had to make room meanwhile
                await on_thread(self._disk, self._clear, folder)
                try:
                    await on_thread(self._disk, packed_tree.unpack, packed, folder / "tree")
                    await self._build(folder, version)
                    self._ready[name] = await on_thread(self._disk, _finish, folder, version)
                except (BuildFailed, BadTree, OSError):
                    await on_thread(self._disk, remove_tree, folder / "tree")  # its log stays until the next time
                    raise
            log.info("event=project_built version=%s bytes=%d", name, self._ready[name].size_bytes)
        await on_thread(self._disk, os.utime, folder / "ready")
        return folder / "tree"

    async def _build(self, folder: Path, version: ProjectVersion) -> None:
        """Run the build to its end, or end it with this task. Raises BuildFailed and OSError."""
        place, clock = folder / "build", self._clock
        bare = {name: value for name, value in os.environ.items() if not name.startswith("RINGRIFT_")}
        order = ShimOrder(
            # Not in the tree: the project may have packages that are called like those of the node.
            argv=(sys.executable, "-m", project_build.__name__, str(folder / "tree"), version.python, *version.build),
            env={**bare, "RINGRIFT_JOB_DIR": str(place)},
            cwd=str(place),
            nice=19,
            grace_s=5.0,
        )
        await on_thread(self._disk, place.mkdir, mode=0o700)
        until_s, why = clock.boot_s() + BUILD_S, ""
        lease_ends_s = clock.boot_s() + LEASE_S
        process = await on_thread(self._disk, shim_client.start, place, order, lease_ends_s, self._boot_id)
        ended = asyncio.ensure_future(shim_client.wait_for_end(process, self._boot_id))
        try:
            while not ended.done() and not (why := await on_thread(self._disk, self._why_not, until_s)):
                await on_thread(self._disk, shim_client.renew, place, clock.boot_s() + LEASE_S)
                await asyncio.wait([ended], timeout=RENEW_S)
        finally:
            if not ended.done():
                ended.cancel()
                await on_thread(self._disk, process_control.end, process, place, self._boot_id)
        found = await on_thread(self._disk, shim_client.exit_record, place)
        if why:
            raise BuildFailed(f"its build was ended, {why}; {place}/stdout.log has its output")
        if found is None or found.code or found.signal:
            said = await on_thread(self._disk, (place / "stderr.log").read_text, "utf-8", "replace")
            raise BuildFailed(said.strip() or "its build was killed")

    def _why_not(self, until_s: float) -> str:
        """Why a build must not go on; blocks."""
        if self._clock.boot_s() >= until_s:
            return f"since it took more than {BUILD_S / 60:.0f} min"
        usage = shutil.disk_usage(self._root)
        return self._disk_floor.shortage(usage.free, usage.total)

    def _clear(self, folder: Path) -> None:
        """End and delete what is left of a build that did not end well; blocks."""
        place = folder / "build"
        if found := process_control.find_shim(place, self._boot_id):
            process_control.end(found, place, self._boot_id)
        if place.exists():
            process_control.end_leftovers(place, self._boot_id)
        remove_tree(folder)

    async def delete_unused(self, unused_s: float = 0.0) -> int:
        """Delete versions that no job here uses, and that none has used for so long; returns how many."""
        gone, in_use, before_s = [], self._in_use(), self._clock.wall_ms() / 1000 - unused_s
        for path in [*self._root.iterdir()] if self._root.exists() else []:
            known = self._ready.get(path.name)
            if path.name in self._making or (known is not None and known.digest in in_use):
                continue
            with contextlib.suppress(OSError):
                if (path / "ready" if known else path).stat().st_mtime <= before_s:
                    # Renamed at once: a job that comes meanwhile makes it anew.
                    gone.append(path if path.suffix == GONE else path.rename(path.with_suffix(GONE)))
                    self._ready.pop(path.name, None)
        for path in gone:
            await on_thread(self._disk, self._clear, path)
        return len(gone)

    async def close(self) -> None:
        """End what is being built."""
        making = list(self._making.values())
        for one in making:
            one.cancel()
        await asyncio.gather(*making, return_exceptions=True)


def _finish(folder: Path, version: ProjectVersion) -> Ready:
    """Check and measure a built version, and say that it is ready; blocks. Raises BuildFailed and OSError."""
    tree = folder / "tree"
    if version.python and not os.access(tree / version.python, os.X_OK):
        raise BuildFailed(f"its build leaves no program {version.python}")
    sizes = (Path(root, name).lstat().st_size for root, _, names in os.walk(tree) for name in names)
    made = Ready(version.digest, sum(sizes))
    write_atomically(folder / "ready", msgspec.json.encode(made))
    return made
