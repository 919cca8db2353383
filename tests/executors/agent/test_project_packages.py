"""A node shares one environment among code versions, repairs it, and deletes it only after its last version."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from executors.agent.project_builds import ProjectBuildCache
from executors.jobs.project_build import BuildFailed, BuildFailedOnNode, point_template_at_built_code
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import HostClock
from executors.packages.torch_installation import GpuDriver
from executors.storage import packed_tree
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from tests.executors.packages.trees import format_earlier_lock, run_script
from tests.support.wheels import configure_air_gapped_machine, write_wheel

pytestmark = pytest.mark.system


class Node:
    def __init__(self, data_dir: Path, pool: ThreadPoolExecutor) -> None:
        self.data_dir, self._pool = data_dir, pool
        self.versions_in_use: set[str] = set()
        data_dir.mkdir(exist_ok=True)
        self.restart()

    def restart(self) -> None:
        self.builds = ProjectBuildCache(
            self.data_dir / "projects",
            disk=self._pool,
            clock=HostClock(),
            boot_id="",
            disk_floor=FreeSpaceThreshold(0, 0),
        )
        self.builds.protect_builds_in_use(lambda: self.versions_in_use, frozenset)
        self.builds.load_completed_builds()

    async def build(self, name: str, *lines: str, commands: tuple[str, ...] = ()) -> Path:
        async def fetch() -> Path:
            lock = format_earlier_lock(*lines).encode()
            with (archive := self.data_dir / "archive").open("wb") as file:
                packed_tree.pack_source_tree(self.data_dir, ["ringrift.lock"], file, {"ringrift.lock": lock})
            return archive

        version = ProjectVersion(
            compute_digest(name), build=commands, python=".venv/bin/python", packages="requirements.txt"
        )
        return await self.builds.get_or_build_version(version, fetch)


def compute_digest(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    wheels = configure_air_gapped_machine(tmp_path, monkeypatch)
    for name, version in (("board", "1"), ("board", "2"), ("torch", "2.14+cpu"), ("torch", "2.14+cu126")):
        write_wheel(wheels, name, version)
    with ThreadPoolExecutor(2) as pool:
        yield Node(tmp_path / "node", pool)


async def test_an_environment_is_deleted_for_space_only_after_its_last_version(node: Node) -> None:
    old, new = await node.build("old", "board==1"), await node.build("new", "board==1")
    _, file = run_script(old, "board")
    size_bytes = node.builds.size_bytes
    node.restart()
    assert node.builds.size_bytes == size_bytes
    assert await node.builds.delete_unused_builds(3600) == 0
    node.versions_in_use = {compute_digest("new")}
    assert await node.builds.delete_unused_builds() == 1
    assert run_script(new, "board") == ("1", file)
    node.versions_in_use = set()
    assert await node.builds.delete_unused_builds() == 2
    assert not file.exists()
    assert node.builds.size_bytes < size_bytes / 10


@pytest.mark.parametrize("is_in_use", [False, True])
async def test_a_build_that_fills_the_disk_takes_the_space_of_unused_environments(node: Node, is_in_use: bool) -> None:
    _, file = run_script(await node.build("old", "board==1"), "board")
    node.versions_in_use = {compute_digest("new"), *([compute_digest("old")] if is_in_use else [])}
    command = f"test ! -e '{file}' || {{ echo {os.strerror(errno.ENOSPC)}; exit 1; }}"
    with pytest.raises(BuildFailedOnNode) if is_in_use else contextlib.nullcontext():
        assert run_script(await node.build("new", "board==2", commands=(command,)), "board")[0] == "2"
    assert file.exists() is is_in_use


@pytest.mark.parametrize("environment", [".venv", ".venv/base"])
async def test_a_version_whose_packages_were_changed_is_built_again(node: Node, environment: str) -> None:
    tree = await node.build("only", "board==1")
    install = [tree / ".venv/bin/pip", "--python", (tree / environment).resolve() / "bin/python", "install", "board==2"]
    subprocess.run(install, check=True)
    assert run_script(tree, "board")[0] == "2"
    assert run_script(await node.build("only", "board==1"), "board")[0] == "1"


async def test_a_changed_version_is_left_to_its_running_jobs(node: Node) -> None:
    tree = await node.build("only", "board==1")
    subprocess.run([tree / ".venv/bin/pip", "install", "board==2"], check=True)
    with subprocess.Popen([tree / ".venv/bin/python", "-c", "print(flush=True); input()"], stdin=-1, stdout=-1) as job:
        job.stdout.readline()
        assert run_script(await node.build("only", "board==1"), "board")[0] == "1"
        assert run_script(tree, "board")[0] == "2"
        job.communicate(b"\n")


async def test_packages_that_have_lost_data_are_installed_again_after_a_restart(node: Node) -> None:
    await node.build("other", "board==1")
    _, file = run_script(await node.build("only", "board==1"), "board")
    file.unlink()
    node.restart()
    for name in ("only", "other"):
        assert run_script(await node.build(name, "board==1"), "board")[0] == "1"


async def test_jobs_keep_bytecode_on_any_image_and_a_restart_discards_it(node: Node) -> None:
    tree = await node.build("only", "board==1")
    version = ProjectVersion(compute_digest("only"), python=".venv/bin/python", packages="requirements.txt")
    variables = point_template_at_built_code(Template(("run",)), version, tree).env
    subprocess.run(
        [tree / ".venv/bin/board"], env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1", **variables}, check=True
    )
    (bytecode,) = tree.glob(".venv/base/lib/*/site-packages/board/__pycache__/*")
    os.truncate(bytecode, 20)  # As after a power cut.
    node.restart()
    assert run_script(await node.build("edited", "board==1"), "board")[0] == "1"


async def test_a_node_that_gets_a_gpu_replaces_its_cpu_build_of_torch(node: Node) -> None:
    assert run_script(await node.build("only", "torch==2.14"), "torch")[0] == "2.14+cpu"
    node.builds.read_gpu_driver = lambda: GpuDriver("12.4", "GPU-1")
    assert run_script(await node.build("only", "torch==2.14"), "torch")[0] == "2.14+cu126"


async def test_a_missing_package_fails_the_build_until_the_mirror_has_it(node: Node, tmp_path: Path) -> None:
    with pytest.raises(BuildFailed, match="cards"):
        await node.build("only", "cards==1")
    write_wheel(tmp_path / "wheelhouse", "cards", "1")
    assert run_script(await node.build("only", "cards==1"), "cards")[0] == "1"
