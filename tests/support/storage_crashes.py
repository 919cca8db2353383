"""Runs storage operations in processes that are killed: python -m tests.support.storage_crashes ROOT STEP=STRIDE...

Each step runs in a forked process with its own directory. The first process kills itself at the first kill point, the
next process at the second, and so on until a process completes the step. There is a kill point before each call that
opens, renames, links, removes or changes the mode of a file in the directory, before each fsync, and before and after
each log entry. A stride of N uses only every Nth point. The program prints the points at which each step was killed.
"""

from __future__ import annotations

import asyncio
import gc
import hashlib
import json
import os
import random
import signal
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import msgspec

from executors.storage.store import BlobStore
from statemachine.commands.artifacts import AddHolder, ForgetArtifact, RegisterArtifact
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.errors import Result
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from tests.support.memory_cluster import MemoryCluster
from tests.support.storage_nodes import EAGER, StorageNode, StorageSite, run_storage_maintenance
from tests.support.waiting import wait_until_async

POINTS = frozenset(("open", "os.rename", "os.link", "os.remove", "os.chmod"))
#: An upper bound on the number of kill points in a step.
MOST = 200
DATA = random.Random(7).randbytes(300_000)
DIGEST = hashlib.sha256(DATA).hexdigest()
OTHER = DATA[:-1] + bytes([DATA[-1] ^ 1])


class PersistentStateMachine(StateMachine):
    """A state machine that persists its log, so that a later process resumes from the committed state."""

    def __init__(self, path: Path, reach: Callable[[], None]) -> None:
        super().__init__()
        for entry in msgspec.msgpack.decode(path.read_bytes(), type=list[bytes]) if path.exists() else ():
            super().apply(self.index + 1, 1, entry)
        self._path, self._reach = path, reach

    def apply(self, index: int, term: int, entry: bytes) -> list[Result]:
        self._reach()
        entries = msgspec.msgpack.decode(self._path.read_bytes(), type=list[bytes]) if self._path.exists() else []
        beside = self._path.with_suffix(".new")
        beside.write_bytes(msgspec.msgpack.encode([*entries, entry]))
        beside.replace(self._path)
        results = super().apply(index, term, entry)
        self._reach()
        return results


class Scene:
    """Two nodes and a storage node that share a state machine. Existing data in the directory is reused."""

    def __init__(self, root: Path, pool: ThreadPoolExecutor, reach: Callable[[], None] = lambda: None) -> None:
        self.fresh = not (root / "log").exists()
        root.mkdir(parents=True, exist_ok=True)
        http = httpx.AsyncClient(transport=httpx.ASGITransport(self._answer), timeout=10.0)
        self.site = StorageSite(root, "http://site", http, pool)
        self.site.cluster = MemoryCluster()
        self.site.cluster.machine = PersistentStateMachine(root / "log", reach)
        if self.fresh:
            self.site.cluster.apply_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        self.set_artifact_rules('{"copies": {"default": 0}, "collect_ms": 3600000, "scrub_ms": 3600000}')
        options = replace(EAGER, blob_min_age_s=0.0)
        self.a, self.b = self.site.node("a", options=options), self.site.node("b", options=options)
        self.s = self.site.node("s", "storage", options=options)

    async def _answer(self, scope: Any, receive: Any, send: Any) -> None:
        await self.site(scope, receive, send)

    def set_artifact_rules(self, text: str) -> None:
        self.site.set_artifact_rules(text)

    @property
    def holders(self) -> tuple[str, ...]:
        row = self.site.cluster.state.artifacts.get(DIGEST)
        return row.holders if row is not None else ()

    def store_file_on(self, *nodes: StorageNode) -> None:
        """Store the file on the given nodes and register them as holders."""
        for node in nodes:
            node.blobs.add(DATA)
            self.site.cluster.apply_commands(RegisterArtifact(DIGEST, len(DATA), "games", "square8_2p", node.name))


Step = tuple[Callable[[Scene], None], Callable[[Scene], Awaitable[None]]]


def prepare_nothing(scene: Scene) -> None:
    pass


async def upload(scene: Scene) -> None:
    answer = await scene.site.http.put(f"http://site/a/artifacts/{DIGEST}?kind=games", content=DATA)
    assert answer.status_code == 201, answer.text


async def upload_in_pieces(scene: Scene) -> None:
    url = f"http://site/a/artifacts/{DIGEST}"
    at = (await scene.site.http.get(f"{url}/upload")).json()
    while not at["stored"]:
        first = at["received_bytes"]
        piece = DATA[first : first + 100_000]
        part = f"{first}-{first + len(piece) - 1}" if piece else "*"
        headers = {"content-range": f"bytes {part}/{len(DATA)}"}
        answer = await scene.site.http.put(f"{url}?kind=games", content=piece, headers=headers)
        assert answer.status_code in (201, 202), answer.text
        at = (await scene.site.http.get(f"{url}/upload")).json()
    if "a" not in scene.holders:
        await upload(scene)


async def adopt(scene: Scene) -> None:
    """Link a job's output into the store and register it."""
    made = scene.site.root / "out"
    made.write_bytes(DATA)
    digest, size = await asyncio.to_thread(scene.a.blobs.add_local_file, made)
    scene.site.cluster.apply_commands(RegisterArtifact(digest, size, "games", "square8_2p", "a"))


async def fetch(scene: Scene) -> None:
    async with run_storage_maintenance(scene.b):
        await scene.b.fetch(DIGEST)
        await wait_until_async(lambda: "b" in scene.holders)


async def copy(scene: Scene) -> None:
    scene.set_artifact_rules('{"collect_ms": 10, "push_after_ms": 3600000, "scrub_ms": 3600000}')
    async with run_storage_maintenance(scene.s):
        await wait_until_async(lambda: "s" in scene.holders)


async def send(scene: Scene) -> None:
    scene.set_artifact_rules('{"collect_ms": 10, "push_after_ms": 0, "scrub_ms": 3600000}')
    async with run_storage_maintenance(scene.a):
        await wait_until_async(lambda: scene.s.blobs.path(DIGEST) is not None)
    # If the file was stored but not yet registered, its holder finds it in the next directory scan.
    async with run_storage_maintenance(scene.s):
        await wait_until_async(lambda: "s" in scene.holders)


async def evict(scene: Scene) -> None:
    scene.b.blobs.quota_bytes = 10
    async with run_storage_maintenance(scene.b):
        await wait_until_async(lambda: "b" not in scene.holders and scene.b.blobs.path(DIGEST) is None)


def prepare_corrupt_copy(scene: Scene) -> None:
    scene.store_file_on(scene.a, scene.b)
    path = scene.b.blobs.path_for_digest(DIGEST)
    path.chmod(0o644)
    path.write_bytes(OTHER)


def read_bytes_if_present(path: Path) -> bytes:
    """Return the contents of a file, or empty bytes if it does not exist."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


async def scrub(scene: Scene) -> None:
    scene.set_artifact_rules('{"copies": {"default": 0}, "manifest_age_ms": 10, "collect_ms": 3600000, "scrub_ms": 20}')
    place = scene.b.blobs.path_for_digest(DIGEST)
    async with run_storage_maintenance(scene.b):
        await wait_until_async(lambda: read_bytes_if_present(place) in (DATA, b""))
        # A process that starts after the corrupt copy was removed finds it missing and fetches it on demand.
        await scene.b.fetch(DIGEST)
        await wait_until_async(lambda: "b" in scene.holders)


def prepare_forgotten_file(scene: Scene) -> None:
    scene.store_file_on(scene.a)
    scene.site.cluster.apply_commands(ForgetArtifact(DIGEST))


async def sweep(scene: Scene) -> None:
    async with run_storage_maintenance(scene.a):
        await wait_until_async(lambda: scene.a.blobs.path(DIGEST) is None)


def prepare_wrong_holders(scene: Scene) -> None:
    """Register `b` as a holder without the file, and store the file on `s` without registering it."""
    scene.store_file_on(scene.a)
    scene.site.cluster.apply_commands(AddHolder(DIGEST, "b"))
    scene.s.blobs.add(DATA)


async def compare(scene: Scene) -> None:
    async with run_storage_maintenance(scene.b, scene.s):
        await wait_until_async(lambda: scene.holders == ("a", "s"))


#: Step name -> (setup, step).
STEPS: dict[str, Step] = {
    "upload": (prepare_nothing, upload),
    "pieces": (prepare_nothing, upload_in_pieces),
    "adopt": (prepare_nothing, adopt),
    "fetch": (lambda scene: scene.store_file_on(scene.a), fetch),
    "copy": (lambda scene: scene.store_file_on(scene.a), copy),
    "send": (lambda scene: scene.store_file_on(scene.a), send),
    "evict": (lambda scene: scene.store_file_on(scene.a, scene.b), evict),
    "scrub": (prepare_corrupt_copy, scrub),
    "sweep": (prepare_forgotten_file, sweep),
    "compare": (prepare_wrong_holders, compare),
}


def run_storage_step(
    name: str, root: Path, arm: Callable[[], None] = lambda: None, reach: Callable[[], None] = lambda: None
):  # type: ignore[no-untyped-def]
    """Run a step to completion in a new directory or in one left by a killed process."""
    before, step = STEPS[name]

    async def go() -> None:
        with ThreadPoolExecutor(2) as pool:
            scene = Scene(root, pool, reach)
            if scene.fresh:
                before(scene)
            arm()
            await asyncio.wait_for(step(scene), 30)
            await scene.site.http.aclose()

    asyncio.run(go())


def die_at(number: int, name: str, root: Path) -> None:
    """Perform a step and kill this process at the given kill point."""
    armed = False
    reached = 0
    below = str(root)

    def reach() -> None:
        nonlocal reached
        if armed:
            reached += 1
            if reached == number:
                os.kill(os.getpid(), signal.SIGKILL)

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if armed and event in POINTS and any(below in str(arg) and "log" not in str(arg)[-8:] for arg in args[:2]):
            reach()

    def arm() -> None:
        nonlocal armed
        armed = True

    real = os.fsync

    def fsync(handle: int) -> None:
        reach()
        real(handle)

    os.fsync = fsync
    sys.addaudithook(audit)
    run_storage_step(name, root, arm, reach)


def kill_at_each_point(name: str, root: Path, stride: int) -> list[int]:
    """Perform a step in processes that are killed `stride` points later each time, and return those points."""
    # Otherwise every child repeats the lazy imports and copies the pages that the garbage collector visits.
    run_storage_step(name, root / "warm-up")
    gc.freeze()
    for number in range(1, MOST, stride):
        child = os.fork()
        if not child:
            die_at(number, name, root / str(number))
            os._exit(0)
        status = os.waitpid(child, 0)[1]
        if os.WIFEXITED(status):
            if os.WEXITSTATUS(status):
                sys.exit(f"{name} failed before its point {number}")
            return list(range(1, number, stride))
    sys.exit(f"{name} has more than {MOST} points")


def hash_stored_files(blobs: BlobStore) -> dict[str, str]:
    """Return the digest of each file's contents in a store, by file name."""
    return {d: hashlib.sha256(blobs.path_for_digest(d).read_bytes()).hexdigest() for d in sorted(blobs.digests())}


if __name__ == "__main__":
    strides = dict(argument.split("=") for argument in sys.argv[2:])
    print(json.dumps({name: kill_at_each_point(name, Path(sys.argv[1], name), int(strides[name])) for name in strides}))
