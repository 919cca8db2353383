"""Builds with a model on a node: one per code version and model, their deletion, and the reports of their failures."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from executors.agent import project_builds
from executors.agent.project_builds import ProjectBuildCache
from executors.jobs.logs import JobLogReader
from executors.jobs.project_build import BuildFailed
from executors.machine import host
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.storage import packed_tree
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Input
from tests.executors.agent.test_project_builds import BUILD, Fleet, fleet  # noqa: F401 - `fleet` is a fixture
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

VERSION = ProjectVersion("a" * 64, model_build=("embed",))


class Builds:
    """A build cache whose build commands are recorded instead of run."""

    def __init__(self, place: Path, pool: ThreadPoolExecutor) -> None:
        self.root, self._archive = place / "projects", place / "archive"
        with self._archive.open("wb") as file:
            packed_tree.pack_source_tree(place, [], file)
        self.versions_in_use: set[str] = set()
        self.models_in_use: set[str] = set()
        self.build_count = 0
        self.during_build: Callable[[], Awaitable[object]] = lambda: asyncio.sleep(0)
        self._pool = pool
        self.restart_node()

    def restart_node(self) -> None:
        self.cache = ProjectBuildCache(
            self.root, disk=self._pool, clock=host.HostClock(), boot_id="", disk_floor=FreeSpaceThreshold(0, 0)
        )
        self.cache.protect_builds_in_use(lambda: self.versions_in_use, lambda: self.models_in_use)
        self.cache.load_completed_builds()
        self.cache._runner.run_build_command = self._record_build

    async def _record_build(self, folder: Path, arguments: Sequence[str]) -> None:
        self.build_count += 1
        await self.during_build()

    async def _fetch(self) -> Path:
        return self._archive

    async def build(self, model: str, version: ProjectVersion = VERSION) -> Path:
        return await self.cache.get_or_build_with_model(version, self._fetch, "", model, self._fetch)

    async def build_in_order(self, *models: str) -> list[Path]:
        """Build the models, and give them times of last use that are distinct and in the past."""
        trees = []
        for number, model in enumerate(models, 1):
            trees.append(await self.build(model))
            os.utime(trees[-1].with_name("ready"), (number, number))
        return trees


@pytest.fixture
async def builds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Builds]:
    monkeypatch.setattr(project_builds, "MAX_MODEL_BUILDS", 2)
    with ThreadPoolExecutor(2) as pool:
        yield Builds(tmp_path, pool)


@pytest.mark.parametrize(
    ("content", "is_in_use", "rebuild_count"), [("", False, 2), ("", True, 0), ("longer", False, 0)]
)
async def test_a_build_that_has_lost_data_is_repeated_once_unless_a_job_uses_it(
    builds: Builds, monkeypatch: pytest.MonkeyPatch, content: str, is_in_use: bool, rebuild_count: int
) -> None:
    engine = builds.root / await builds.cache._choose_build_name(VERSION, "") / "tree/engine"
    builds.during_build = lambda: asyncio.to_thread(engine.write_text, "code")
    await builds.build("m1")
    engine.write_text(content)
    later_bytecode = engine.with_name("module.pyc")
    later_bytecode.write_bytes(bytes(100))
    os.utime(later_bytecode, (0, engine.stat().st_mtime + 1))
    if is_in_use:
        monkeypatch.chdir(engine.parent)
    for _ in range(2):
        builds.restart_node()
        await builds.build("m1")
    assert builds.build_count == 2 + rebuild_count
    assert engine.read_text() == ("code" if rebuild_count else content)


async def test_a_model_is_built_once_per_version_even_across_a_restart(builds: Builds) -> None:
    first, second = await asyncio.gather(builds.build("m1"), builds.build("m1"))
    builds.restart_node()
    assert first == second == await builds.build("m1")
    assert builds.build_count == 2
    assert await builds.build("m1", replace(VERSION, digest="b" * 64)) != first
    assert await builds.build("m1", replace(VERSION, model_build=("embed -O3",))) != first


async def test_only_the_least_recently_used_models_are_deleted(builds: Builds) -> None:
    first, second = await builds.build_in_order("m1", "m2")
    await builds.build("m1")
    other_version = await builds.build("m1", ProjectVersion("b" * 64))
    os.utime(other_version.with_name("ready"), (0, 0))
    third = await builds.build("m3")
    assert [tree.exists() for tree in (first, second, third)] == [True, False, True]
    assert other_version.exists(), "a build without a model does not count"


async def test_the_builds_of_running_jobs_are_kept_beyond_the_limit_until_the_jobs_end(builds: Builds) -> None:
    builds.versions_in_use, builds.models_in_use = {VERSION.digest[:12]}, {"m1", "m2"}
    trees = await builds.build_in_order("m1", "m2", "m3")
    assert all(tree.exists() for tree in trees), "the newest build is about to be used"
    assert await builds.cache.delete_unused_builds() == 1
    assert [tree.exists() for tree in trees] == [True, True, False]
    builds.versions_in_use = {"b" * 12}
    assert await builds.cache.delete_unused_builds() == 3
    assert not list(builds.root.iterdir())


async def test_a_running_build_and_its_version_are_kept_although_no_job_waits(builds: Builds) -> None:
    await builds.build("m1")
    builds.during_build = builds.cache.delete_unused_builds
    tree = await builds.build("m2")
    assert tree.exists()
    assert builds.cache.built_version_digests == {VERSION.digest}
    assert len(list(builds.root.iterdir())) == 2


async def test_a_failed_build_leaves_no_files_and_keeps_other_builds(builds: Builds) -> None:
    async def fail_build() -> None:
        raise BuildFailed("wrong size")

    await builds.build("m1")
    directories = set(builds.root.iterdir())
    builds.during_build = fail_build
    with pytest.raises(BuildFailed):
        await builds.build("m2")
    assert set(builds.root.iterdir()) == directories


REFEREE = """
import json, os, pathlib, sys, time
seen = {side: pathlib.Path(tree, "engine").read_text() for side, tree in zip("ab", sys.argv[1:])}
while not os.path.exists(sys.argv[3]):
    time.sleep(0.02)  # The test creates this file to end the job.
pathlib.Path(os.environ["RINGRIFT_JOB_DIR"], "result.json").write_text(json.dumps({"metrics": seen}))
"""


def add_versions(node: Fleet, *model_builds: str) -> list[ProjectVersion]:
    """Add a version for each command, without a model build if it is empty, and select the last version."""
    versions = []
    for number, command in enumerate(model_builds, 1):
        version = replace(node.select(BUILD[0], number=number, play=REFEREE), commit=f"{number}" * 40)
        versions.append(replace(version, model_build=(command,)) if command else version)
    node.cluster.change_setting("project/othello", ProjectVersions(tuple(versions), versions[-1].digest))
    argv = ("{python}", "play.py", "{tree_a}", "{tree_b}", str(node.one.data_dir / "finish"))
    node.cluster.change_setting("template/t", Template(argv, cwd="{tree}", project="othello"))
    return versions


def start_match(node: Fleet, name: str, version_of_a: ProjectVersion | None) -> str:
    """Play one model against itself, and return its digest."""
    model = hashlib.sha256(b"net").hexdigest()
    writer = node.one.agent.resources.store.blobs.writer(100)
    writer.write(b"net")
    writer.commit()
    params = {"participant_a": f"{model}@build:{version_of_a.digest[:12]}"} if version_of_a else {}
    node.cluster.apply_commands(
        RegisterArtifact(model, 3, "file", "", "n1"),
        AddWork(name, "validation", template="t", params=params, inputs=(Input("a", model), Input("b", model))),
    )
    node.cluster.place_work(name, "n1")
    return model


async def wait_for_failure(node: Fleet, name: str) -> Work:
    await wait_until_async(lambda: node.cluster.work(name).reason)
    return node.cluster.work(name)


def test_each_player_gets_its_version_built_with_its_model_until_the_job_ends(fleet: Any) -> None:  # noqa: F811
    async def go(node: Fleet) -> None:
        patch, _ = add_versions(node, *(f'echo {name} $(cat "$RINGRIFT_MODEL") > engine' for name in ("patch", "base")))
        start_match(node, "match", patch)
        await wait_until_async(lambda: node.cluster.work("match").status == "running")
        assert await node.one.agent.resources.store.projects.delete_unused_builds() == 0
        (node.one.data_dir / "finish").touch()
        assert await node.completed("match") == {"a": "patch net\n", "b": "base net\n"}

    fleet(go)


def test_a_failed_build_names_the_player_and_becomes_the_log_of_the_job(fleet: Any) -> None:  # noqa: F811
    async def go(node: Fleet) -> None:
        broken, _ = add_versions(node, "echo 'a.c:1:2: err''or: depht'; seq 5000; exit 2", "touch engine")
        model = start_match(node, "match", broken)
        item = await wait_for_failure(node, "match")
        assert item.error_class == "user"
        assert item.reason.startswith("player a cannot play: ")
        assert all(text in item.reason[:600] for text in (broken.commit[:10], model[:12], "a.c:1:2: error: depht"))
        assert item.reason.endswith("\n4999\n5000")
        log = b"".join([chunk async for chunk in JobLogReader(node.one.data_dir).find_log("match.1").follow()])
        assert b"error: depht\n1\n2\n" in log

    fleet(go)


@pytest.mark.parametrize(
    ("command", "error_class"),
    [(f"echo {os.strerror(errno.ENOSPC)}; exit 1", "infrastructure"), ("", "user")],
    ids=["full disk", "version without the model"],
)
def test_only_a_fault_of_the_player_is_attributed_to_it(command: str, error_class: str, fleet: Any) -> None:  # noqa: F811
    async def go(node: Fleet) -> None:
        add_versions(node, "touch engine", command)
        start_match(node, "match", None)
        item = await wait_for_failure(node, "match")
        assert (item.error_class, "cannot play" in item.reason) == (error_class, error_class == "user")

    fleet(go)
