"""`fleet update` upgrades real clusters of earlier releases, which come from the Git history."""

from __future__ import annotations

import hashlib
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from ringrift_cluster import __version__
from ringrift_cluster.client import Client, NewWork
from ringrift_cluster.fleet.node_service import NodeService
from ringrift_cluster.fleet.wheel import build_wheel_from_commit
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.compat.upgrade import IN_FLIGHT, LONG_JOB_SCRIPT, ROOT, UpgradeLoad, unpack
from tests.support.file_jobs import FileJobs
from tests.support.waiting import TIMEOUT_SCALE, wait_until
from tests.system.cluster.test_fleet import WITHOUT_SYSTEMD, Operator

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-upgrade"), WITHOUT_SYSTEMD]

#: Release 0.9.0.
PREVIOUS_COMMIT = "ce48944"
#: A release below the minimum level. The default is 0.5.0, the oldest to which `fleet` can go back.
OLD_COMMIT = os.environ.get("RINGRIFT_TEST_UPGRADE_FROM") or "8e63233"
#: Releases before 0.9.0 were installed with this version, so an upgrade also changes a node's Python.
EARLIER_PYTHON = os.environ.get("RINGRIFT_TEST_PYTHON311") or "python3.11"
UPDATE = ("fleet", "update", "--restart")


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    operator = Operator(tmp_path)
    yield operator
    operator.stop()


def create_cluster_of_commit(operator: Operator, commit: str, python: str) -> tuple[str, str]:
    """Create three voters and a follower with an earlier command line. Return that release's wheel file and version."""
    tree = unpack(commit, operator.folder / "release")
    wheel = build_wheel_from_commit(commit, ROOT)
    (operator.folder / wheel.filename).write_bytes(wheel.data)
    # Without its own metadata, the earlier command line would package itself with the present requirements.
    with zipfile.ZipFile(operator.folder / wheel.filename) as archive:
        archive.extractall(tree, [name for name in archive.namelist() if ".dist-info/" in name])
    # The libraries of the tests can belong to another Python, so each node installs its own.
    for environment in list(operator.folder.glob("*/.ringrift-node/*/env")):
        shutil.rmtree(environment)
    query = [python, "-c", "import ensurepip, sys; print(sys.executable)"]
    earlier_python = subprocess.run(query, capture_output=True, text=True, check=True).stdout.strip()
    for arguments in ([*operator.create(), "--set", "cpu_slots=1"], operator.build_follower_command()):
        # Python looks for modules in its working directory first.
        command = [sys.executable, "-m", "ringrift_cluster", *arguments, "--python", earlier_python]
        subprocess.run(command, cwd=tree, env=operator.environment("operator"), check=True, timeout=600 * TIMEOUT_SCALE)
    return str(operator.folder / wheel.filename), wheel.version


def wait_until_all_nodes_run(client: Client, version: str) -> None:
    def list_machine_states() -> set[tuple[str, str]]:
        return {(machine.state, machine.release) for machine in client.fleet().machines}

    wait_until(lambda: list_machine_states() == {("up", version)}, f"all nodes to run {version}", 60.0)


def assert_listed_copies_are_intact(operator: Operator, client: Client) -> None:
    for artifact in client.artifacts().artifacts:
        assert artifact.holders, artifact
        for holder in artifact.holders:
            (path,) = operator.folder.glob(f"*/.ringrift-node/{holder}/data/artifacts/**/{artifact.digest}")
            assert hashlib.sha256(path.read_bytes()).hexdigest() == artifact.digest


def assert_files_travel_between(jobs: FileJobs, voter: str, follower: str) -> None:
    """The voter cannot connect to the follower, so one file is uploaded and the other is fetched."""
    producers = {follower: jobs.start_producer(voter, 1_000), voter: jobs.start_producer(follower, 9 << 20)}
    readers = [jobs.start_reader(node, jobs.wait_for_output(work_id)) for node, work_id in producers.items()]
    for work_id in readers:
        jobs.wait_for_success(work_id)


def test_a_loaded_cluster_is_upgraded_downgraded_and_upgraded_again(operator: Operator) -> None:
    python = os.path.realpath(sys.executable)
    previous_wheel, previous_version = create_cluster_of_commit(operator, PREVIOUS_COMMIT, python)
    downgrade = (*UPDATE, "--to", previous_wheel)
    with operator.client(retry_s=120.0) as client:
        load, file_jobs = UpgradeLoad(client, operator.folder), FileJobs(client)
        file_jobs.register_templates()
        with load.run(partial(operator.client, retry_s=120.0)):
            # The long job must not occupy the only slot of the voter that transfers files.
            voter = min({"a", "b"} - {client.job("long.1").job.peer})
            operator.run(*UPDATE, "--only", "gpu-1")
            assert_files_travel_between(file_jobs, voter, "gpu-1")
            assert "controller/upgrade enabled=false" in operator.run(*UPDATE)
            wait_until_all_nodes_run(client, __version__)
            operator.run("settings", "change", "controller/upgrade", "enabled=false")
            load.wait_for_progress()

            operator.run(*downgrade, "--only", "gpu-1")
            assert_files_travel_between(file_jobs, voter, "gpu-1")
            operator.run(*downgrade)
            wait_until_all_nodes_run(client, previous_version)
            load.wait_for_progress()

            assert "controller/upgrade enabled=true" in operator.run(*UPDATE)
            wait_until_all_nodes_run(client, __version__)
            assert client.feature_level().level == SUPPORTED_FEATURE_LEVEL - 1
            operator.run("cluster", "feature-level", str(SUPPORTED_FEATURE_LEVEL))
            assert_files_travel_between(file_jobs, voter, "gpu-1")
            processes = operator.processes()
            operator.run(*downgrade, code=1)
            assert operator.processes() == processes
            load.wait_for_progress(IN_FLIGHT)
        load.assert_every_item_ran_once()
        file_jobs.assert_no_node_is_penalized()
        assert_listed_copies_are_intact(operator, client)
        assert client.feature_level().level == SUPPORTED_FEATURE_LEVEL
        wait_until_all_nodes_run(client, __version__)


def kill_update_at_message(operator: Operator, message: str) -> None:
    with operator.start(*UPDATE) as process:
        assert process.stdout
        output = ""
        while message not in output:
            line = process.stdout.readline()
            assert line, output
            output += line
        process.send_signal(signal.SIGKILL)


def test_an_older_cluster_is_upgraded_offline_and_goes_back_with_the_saved_backup(
    operator: Operator, tmp_path: Path
) -> None:
    old_wheel, old_version = create_cluster_of_commit(operator, OLD_COMMIT, EARLIER_PYTHON)
    starts, keep_running = tmp_path / "starts", tmp_path / "keep-running"
    token_path = operator.node("a").with_name("gpu-1") / "data/node-token"
    token = token_path.read_bytes()

    def wait_for_start(count: int) -> None:
        wait_until(lambda: starts.read_text().count("\n") == count, f"start {count} of the long job", 90.0)

    starts.touch()
    keep_running.touch()
    try:
        with operator.client(retry_s=120.0) as client:
            old_level, file_jobs = client.feature_level().level, FileJobs(client)
            file_jobs.register_templates()
            digest = file_jobs.produce_file("gpu-1", 1_000)
            client.change_setting(
                "template/long", Template(("sh", "-c", LONG_JOB_SCRIPT, str(starts), str(keep_running)))
            )
            needs = Needs(peers=("gpu-1",))
            client.work_add(NewWork(work_id="long", work_type="export", template="long", needs=needs, max_attempts=1))
            wait_for_start(1)

            assert operator.run_json("fleet", "update", "--dry-run")[-1]["is_offline"]
            kill_update_at_message(operator, "stopping the nodes")
            kill_update_at_message(operator, "starting the voters")
            assert operator.run_json(*UPDATE)[-1]["counts"].keys() <= {"updated", "started", "unchanged"}

        with operator.client(retry_s=120.0) as client:
            wait_until_all_nodes_run(client, __version__)
            wait_for_start(2)
            assert client.feature_level().level == SUPPORTED_FEATURE_LEVEL
            assert not {event.kind for event in client.events()} & {"PeerLeft", "JobLost"}
            assert token_path.read_bytes() == token
            file_jobs = FileJobs(client)
            assert "gpu-1" in file_jobs.list_holders(digest)
            file_jobs.assert_job_reads_file("b", digest)
            file_jobs.assert_no_node_is_penalized()
            assert not operator.own.upgrade_progress_path.exists()

        backup = operator.node("a") / f"data/feature-level-{old_level}.backup"
        operator.run("nodes", "shutdown", "gpu-1", "--stop-jobs")
        follower = NodeService(token_path.parents[1], "gpu-1")
        wait_until(lambda: not follower.get_node_pid(), "the follower to stop its job and exit", 90.0)
        operator.run("fleet", "stop", "--all")
        operator.run("fleet", "restore", str(backup), "--to", old_wheel, "--replace-logs")
        with operator.client(retry_s=120.0) as client:
            client.pause(False)
            wait_until_all_nodes_run(client, old_version)
            wait_for_start(3)
            assert client.feature_level().level == old_level
            client.download(digest, tmp_path / "file")
            FileJobs(client).produce_file("c", 1_000)
    finally:
        keep_running.unlink(missing_ok=True)
