"""Whatever was declared complete is still complete after a power cut that loses the page cache."""

from __future__ import annotations

import contextlib
import hashlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from executors.agent.project_builds import ProjectBuildCache
from executors.jobs import checkpoint_archive
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import HostClock
from executors.packages import uv_runner
from executors.packages.environment_store import EnvironmentStore
from executors.storage import packed_tree
from ringrift_cluster.extensions.ssh_hosts import connection
from ringrift_cluster.extensions.ssh_hosts.remote.files import InputFileCache, RemoteAgentDirectory
from ringrift_cluster.fleet import wheel
from ringrift_cluster.fleet.node_service import NodeService
from ringrift_cluster.fleet.on_machine import NodeInstallation
from statemachine.schema.work import WorkStatus
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from tests.executors.agents import list_job_pids, run_agent_node
from tests.executors.packages.trees import install_tree, run_script
from tests.support.job_logs import read_log_text
from tests.support.libraries import lend_libraries
from tests.support.memory_cluster import PATIENT
from tests.support.selection import UNSUPPORTED
from tests.support.waiting import wait_until_async
from tests.support.wheels import configure_air_gapped_machine, write_wheel
from tests.system.power_cuts.loop_disk import LoopDisk, find_missing_requirement

pytestmark = pytest.mark.long("test-power-cuts")

#: The first job saves and fails. The second job saves again, and also on SIGTERM. Each prints the saves that it finds.
TRAINER = """
cd {checkpoint}
save() {{ echo $1 > save.tmp; mv save.tmp epoch-$1; }}
test -e epoch-1 || {{ save 1; exit 1; }}
for file in epoch-*; do printf '%s=%s ' $file "$(cat $file)"; done
trap 'save 3; touch done; exit 143' TERM
save 2; echo up
while :; do sleep 0.05; done
"""


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[LoopDisk]:
    if reason := find_missing_requirement():
        pytest.skip(UNSUPPORTED + reason)
    disk = LoopDisk(tmp_path)
    yield disk
    disk.delete()


def list_file_sizes(directory: Path) -> dict[Path, int]:
    return {path: path.lstat().st_size for path in directory.rglob("*") if not path.is_dir()}


def test_the_power_cut_empties_an_unsynced_file(disk: LoopDisk) -> None:
    (disk.path / "file").write_text("data")
    disk.cut_power()
    assert (disk.path / "file").read_text() == ""


@pytest.mark.parametrize("output_count", [1, 1000])
async def test_a_build_survives(disk: LoopDisk, tmp_path: Path, output_count: int) -> None:
    (tmp_path / "play.py").write_text("print(1)")
    with (tmp_path / "archive").open("wb") as file:
        packed_tree.pack_source_tree(tmp_path, ["play.py"], file)
    version = ProjectVersion("a" * 64, build=(f"for n in $(seq {output_count}); do echo code > $n.o; done",))

    async def fetch() -> Path:
        return tmp_path / "archive"

    with ThreadPoolExecutor(2) as pool:
        builds = ProjectBuildCache(
            disk.path / "projects", disk=pool, clock=HostClock(), boot_id="", disk_floor=FreeSpaceThreshold(0, 0)
        )
        tree = await builds.get_or_build_version(version, fetch)
    sizes = list_file_sizes(tree.parent)
    disk.cut_power()
    assert list_file_sizes(tree.parent) == sizes


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_projects_packages_survive_or_are_installed_again(
    disk: LoopDisk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_interrupted: bool
) -> None:
    write_wheel(configure_air_gapped_machine(tmp_path, monkeypatch), "board", "1")
    store = EnvironmentStore(disk.path / "environments")
    with monkeypatch.context() as patch, contextlib.suppress(KeyboardInterrupt):
        if is_interrupted:  # uv has filled its cache, and nothing is synced yet.
            patch.setattr(uv_runner, "publish_directory", Mock(side_effect=KeyboardInterrupt))
        install_tree(store, "first", "board==1")
    disk.cut_power()
    assert run_script(install_tree(store, "second", "board==1"), "board")[0] == "1"
    assert run_script(install_tree(store, "third", "board==1 ; os_name == 'posix'"), "board")[0] == "1"


def test_an_installation_survives(disk: LoopDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(NodeService, "_detect_service_manager", staticmethod(lambda: "process"))
    lend_libraries(disk.path / "a")
    disk.reboot()
    node, release = NodeInstallation(str(disk.path), "a"), wheel.build_wheel_from_running_code()
    node.install_release({release.filename: release.data}, release.filename, release.release, settings={"port": 1})
    node.switch_release({}, release.release, restart=False)
    sizes = list_file_sizes(node.folder)
    disk.cut_power()
    assert list_file_sizes(node.folder) == sizes
    assert release.version in subprocess.check_output([node.current / "bin/ringrift-node", "--version"], text=True)


def test_an_unpacked_checkpoint_survives(disk: LoopDisk, tmp_path: Path) -> None:
    (tmp_path / "save").mkdir()
    (tmp_path / "save/net").write_text("weights")
    with (tmp_path / "archive").open("wb") as file:
        checkpoint_archive.pack_checkpoint_directory(tmp_path / "save", file, "")
    checkpoint_archive.unpack_checkpoint_archive(tmp_path / "archive", disk.path / "w", "digest")
    disk.cut_power()
    assert (disk.path / "w/net").read_text() == "weights"
    assert checkpoint_archive.is_directory_as_new_as_archive(disk.path / "w", "digest")


@pytest.mark.parametrize("is_orderly", [False, True])
async def test_a_job_resumes_from_the_newest_complete_save(disk: LoopDisk, is_orderly: bool) -> None:
    timing = replace(PATIENT, checkpoint_ms=0, backoff_ms=1)
    async with run_agent_node(disk.path / "data", timing, boot_id="first") as node:

        async def start_next_job() -> Path:
            await wait_until_async(lambda: node.cluster.work("w").status is WorkStatus.PENDING)
            node.cluster.advance_clock(1)
            job = node.cluster.place_work("w", "n1").job
            await node.wait_for_output(job, "up")
            return node.folder(job)

        node.assign_job(Template(argv=("/bin/sh", "-c", TRAINER)))
        await start_next_job()
        (shim,) = (runner.process for runner in node.agent.runners.values() if runner.is_alive)
        await node.crash()
        if is_orderly:
            os.kill(shim.pid, signal.SIGTERM)
            await wait_until_async(lambda: not list_job_pids(node.data_dir))
            disk.reboot()
        else:
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for pid in list_job_pids(node.data_dir):
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, number)
            disk.cut_power()
        node.cluster.advance_clock(timing.suspect_after_ms / 1000 + 1)
        await node.restart_agent(boot_id="second")
        await node.wait_until_joined()
        output = read_log_text(await start_next_job())
    assert output == ("epoch-1=1 epoch-2=2 epoch-3=3 up\n" if is_orderly else "epoch-1=1 up\n")


def test_an_input_on_an_ssh_host_survives(disk: LoopDisk) -> None:
    root, digest = RemoteAgentDirectory(str(disk.path / "host")), hashlib.sha256(b"model").hexdigest()
    inputs = InputFileCache(root)
    inputs.write_upload_chunk(digest, 0, b"model")
    inputs.verify_and_finalize_upload(digest, 5)
    disk.cut_power()
    assert root.input_file_path(digest).read_bytes() == b"model"


def test_the_program_on_an_ssh_host_starts_again(disk: LoopDisk) -> None:
    command = [sys.executable, "-I", "-c", connection._LOADER_COMMAND]
    payload = connection._build_bootstrap_payload(str(disk.path / "host"))
    greeting = subprocess.check_output(command, input=payload)
    disk.cut_power()
    assert subprocess.check_output(command, input=payload) == greeting
