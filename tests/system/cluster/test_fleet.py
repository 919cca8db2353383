"""Machines with real SSH servers: `fleet create` makes a cluster of them, and `fleet update` keeps it working."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import ringrift_cluster
from ringrift_cluster.client import Client, NewWork
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.update import UpdateOutcome
from ringrift_cluster.fleet import node_service, wheel
from statemachine.settings.templates import Template
from tests.support.file_jobs import FileJobs
from tests.support.libraries import lend_libraries
from tests.support.node_processes import WORKLOAD, free_ports
from tests.support.preloaded import run_cli
from tests.support.selection import UNSUPPORTED
from tests.support.sshd import KINDS, Sshd, missing
from tests.support.waiting import wait_until

WITHOUT_SYSTEMD = pytest.mark.skipif(
    node_service.SYSTEMD_RUNTIME_DIR.is_dir(), reason=f"{UNSUPPORTED}the nodes would get real systemd units"
)
pytestmark = [pytest.mark.cluster, pytest.mark.long("test-fleet-lifecycle"), WITHOUT_SYSTEMD]


class Operator:
    """An operator with three machines, each with its own address and home directory."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "operator").mkdir()
        kind = next(kind for kind in reversed(KINDS) if not missing(kind))
        self.machines = {
            name: Sshd(kind, folder / name / "sshd", f"127.0.0.{number}", folder / name)
            for number, name in enumerate("abc", 1)
        }
        self.port, self.raft_port, self.follower_port = free_ports(3)
        self.own = SavedClusterDirectory(folder / "operator/.config/ringrift")
        for name in self.machines:
            lend_libraries(self.node(name))
        lend_libraries(folder / "a/.ringrift-node/gpu-1")

    def node(self, name: str) -> Path:
        return self.folder / name / ".ringrift-node" / name

    def place(self, name: str, machine: str) -> str:
        server = self.machines[machine]
        return f"{name}=ssh -i {server.key_file} -p {server.port} {server.user}@{server.address}"

    def environment(self, who: str) -> dict[str, str]:
        """Return a shell environment with no cluster configured."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("RINGRIFT_")}
        return {**inherited, "HOME": str(self.folder / who)}

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, "-m", "ringrift_cluster", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=self.environment("operator"),
            # Background test runs ignore SIGINT, and the command would inherit that.
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        )

    def run(self, *arguments: str, code: int = 0, who: str = "operator") -> str:
        result = run_cli(*arguments, environment=self.environment(who))
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout + result.stderr

    def run_json(self, *arguments: str, code: int = 0) -> list[Any]:
        """Return the JSON documents that a command prints with `--json`."""
        result = run_cli(*arguments, "--json", environment=self.environment("operator"))
        assert result.returncode == code, result.stdout + result.stderr
        documents, rest = [], result.stdout.strip()
        while rest:
            document, end = json.JSONDecoder().raw_decode(rest)
            documents.append(document)
            rest = rest[end:].strip()
        return documents

    def create(self) -> list[str]:
        ports = ("--set", f"port={self.port}", "--set", f"raft_port={self.raft_port}")
        return ["fleet", "create", *(self.place(name, name) for name in self.machines), *ports, "--accept-new"]

    def build_follower_command(self) -> list[str]:
        sets = (f"port={self.follower_port}", "cpu_slots=2", "progress_every_s=0.5")
        words = [part for one in sets for part in ("--set", one)]
        return ["fleet", "install", self.place("gpu-1", "a"), *words, "--accept-new"]

    def add_follower(self) -> None:
        self.run(*self.build_follower_command())

    def ensure_cluster_with_follower(self) -> None:
        """Create what an earlier test would have created, so that a test can run alone."""
        if not self.runs("a"):
            self.run(*self.create())
        if not (self.folder / "a/.ringrift-node/gpu-1/node.pid").exists():
            self.add_follower()

    def install_follower(self, name: str, machine: str, *options: str) -> None:
        lend_libraries(self.folder / machine / ".ringrift-node" / name)
        port = f"port={free_ports(1)[0]}"
        self.run("fleet", "install", self.place(name, machine), "--set", port, *options, "--accept-new")

    def client(self, **options: Any) -> Client:
        return Client(
            self.own.read_api_addresses().split(","),
            token=self.own.operator_token_path.read_text().strip(),
            ca=self.own.ca_cert_path,
            **options,
        )

    def processes(self) -> dict[str, str]:
        return {name: (self.node(name) / "node.pid").read_text() for name in self.machines if self.runs(name)}

    def runs(self, name: str) -> bool:
        return (self.node(name) / "node.pid").exists()

    def kill(self, *names: str) -> None:
        """Kill nodes as a power failure would."""
        for name in names:
            for process in ("keep", "node"):
                os.kill(int((self.node(name) / f"{process}.pid").read_text()), signal.SIGKILL)

    def stop(self) -> None:
        for server in self.machines.values():
            server.kill()
        for path in self.folder.glob("*/.ringrift-node/*/node.pid"):
            with suppress(ProcessLookupError, ValueError):
                os.kill(int(path.read_text()), signal.SIGTERM)


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    made = Operator(tmp_path_factory.mktemp("fleet"))
    try:
        yield made
    finally:
        made.stop()


def test_fleet_create_resumes_after_an_interruption(operator: Operator) -> None:
    # Ctrl-C while c is being installed.
    with (operator.node("c") / "lock").open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        process = operator.start(*operator.create())
        assert process.stdout
        next(line for line in process.stdout if line.startswith("c: ") and str(operator.node("c")) in line)
        process.send_signal(signal.SIGINT)
        process.communicate()
        assert process.returncode == 130
    assert operator.processes() == {}

    # One machine is powered off.
    operator.machines["b"].kill()
    assert "! b: " in operator.run(*operator.create(), code=1)
    assert operator.processes() == {}
    operator.machines["b"].start()

    # One node cannot start; the others form the cluster and wait for it.
    (operator.node("c") / "data").touch()
    partial = operator.run_json(*operator.create(), code=1)[-1]
    assert [*partial["missing"], *partial["down"]] == ["c"]
    before = operator.processes()
    (operator.node("c") / "data").unlink()

    created = operator.run_json(*operator.create())[-1]
    assert (created["missing"], created["down"]) == ([], [])
    assert operator.processes().items() >= {name: before[name] for name in "ab"}.items(), "they were left alone"
    with operator.client() as client:
        wait_until(lambda: len(client.status().voters_heard) == 3, "the leader to hear of c")

    # The recommended command adds a machine.
    assert created["next"].startswith("ringrift-node fleet install gpu-1=")
    operator.add_follower()

    def machines_up() -> set[str]:
        return {row["name"] for row in operator.run_json("fleet", "list")[-1]["machines"] if row["state"] == "up"}

    wait_until(lambda: machines_up() == {"a", "b", "c", "gpu-1"}, "all machines to be up")

    # The cluster state stores the login details, including the host key.
    operator.run("fleet", "install", "a")

    # Repeating the command changes nothing, and another user cannot create a second cluster on these machines.
    after = operator.processes()
    assert operator.run_json(*operator.create())[-1]["missing"] == []
    (operator.folder / "other").mkdir()
    said = operator.run(*operator.create(), code=1, who="other")
    assert all(str(operator.node(name)) in said for name in "abc")
    assert operator.processes() == after

    own = operator.own
    for file in (own.root_token_path, own.operator_token_path, own.certs_dir / "ca.key", own.certs_dir / "a.key"):
        assert file.stat().st_mode & 0o077 == 0


def test_fleet_update_changes_only_the_selected_node_and_starts_stopped_voters(operator: Operator) -> None:
    operator.ensure_cluster_with_follower()
    template = Template(
        argv=("{python}", str(WORKLOAD), "--games", "{games}", "--seconds", "{seconds}", "--name", "{work}"),
        require_outputs=("games",),
    )
    new = wheel.build_wheel_from_running_code(f"{ringrift_cluster.__version__}+next")
    path = operator.folder / new.filename
    path.write_bytes(new.data)
    update_only = ("fleet", "update", "--to", str(path), "--restart", "--only")
    with operator.client() as client:
        client.change_setting("template/stand-in", template)
        added = []

        def add() -> None:
            name = f"w{len(added)}"
            client.work_add(
                NewWork(work_id=name, work_type="export", template="stand-in", params={"games": "2", "seconds": "2"})
            )
            added.append(name)

        for _ in range(2):
            add()
        wait_until(lambda: client.status().jobs, "a job to run")
        ends = client.events(follow=True, kinds=("WorkCompleted",))
        with ThreadPoolExecutor(1) as pool:
            updating = pool.submit(operator.run_json, *update_only, "gpu-1")
            while not updating.done():
                add()
                next(ends)
        assert updating.result()[-1]["counts"]["updated"] == 1
        assert {row.name for row in client.fleet().machines if row.release == new.version} == {"gpu-1"}

        def over() -> bool:
            return client.status().work_queue.by_status.get("completed") == len(added)

        wait_until(over, f"all {len(added)} items to be completed", 120)
        events = [event for event in client.events() if event.kind in ("JobLost", "JobFailed", "WorkReturned")]
        assert not events
        assert all(client.work(name).work.attempts == 1 for name in added)

    # Nothing is committed without a quorum; both commands restart the stopped voters.
    operator.kill("b", "c")
    voters = operator.own.voter_list_path.read_text(encoding="utf-8").strip()
    operator.run("fleet", "install", operator.place("b", "b"), "--cluster", voters, "--accept-new")

    def update_voter_c() -> str:
        *updates, _ = operator.run_json(*update_only, "c")
        return next(update["outcome"] for update in updates if update["name"] == "c")

    assert update_voter_c() == UpdateOutcome.UPDATED
    operator.kill("c")
    assert update_voter_c() == UpdateOutcome.STARTED


def test_a_file_travels_between_installed_followers_through_a_storage_follower(operator: Operator) -> None:
    operator.ensure_cluster_with_follower()
    address, certs_dir = operator.machines["c"].address, operator.own.certs_dir
    operator.run("cluster", "certs", "issue", "store", "--host", address, "--dir", str(certs_dir))
    settings = ("--set", f"bind={address}", "--set", 'labels=["storage"]')
    files = ("--file", f"tls_cert={certs_dir / 'store.crt'}", "--file", f"tls_key={certs_dir / 'store.key'}")
    operator.install_follower("store", "c", *settings, *files)
    operator.install_follower("gpu-2", "b", "--set", "cpu_slots=1")

    def count_uploads_of_producer() -> int:
        token = operator.own.operator_token_path.read_text().strip()
        with Client(f"http://127.0.0.1:{operator.follower_port}", token=token) as producer:
            return wait_until(lambda: producer.sync_status().node, "the producer's agent").sent

    with operator.client() as client:
        wait_until(lambda: client.sync_status().state == "SYNCED", "the files of earlier tests to be copied", 120.0)
        earlier_uploads = count_uploads_of_producer()
        jobs = FileJobs(client)
        jobs.register_templates()
        # The file needs two chunks of an upload.
        digest = jobs.produce_file("gpu-1", 9 << 20)
        jobs.assert_job_reads_file("gpu-2", digest)
        wait_until(lambda: jobs.list_holders(digest) == {"gpu-1", "store", "gpu-2"}, "the copies to be registered")
        jobs.assert_no_node_is_penalized()
    # The machines share a loopback interface, so only this counter shows that the storage node did not fetch the file.
    wait_until(lambda: count_uploads_of_producer() > earlier_uploads, "the upload to be counted")
