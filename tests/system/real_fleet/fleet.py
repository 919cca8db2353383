"""Starts and destroys the machines of a fleet with TLS, tokens and the default settings."""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import httpx

from tests.executors.nvml import compile_fake_library
from tests.support import s3
from tests.support.node_processes import NodeProcess
from tests.support.waiting import wait_until
from tests.system.nemesis.cluster import Hosts
from tests.system.nemesis.credentials import Credentials
from tests.system.nemesis.links import Rules, between
from tests.system.nemesis.network import Network, mounted, unmount
from tests.system.real_fleet.record import Rental
from tests.system.real_fleet.wide_area import SCALE, open_wide_area
from tests.system.recovery.site import SETUP_S, RecoveryCluster

BUCKET, BUCKET_PORT = "bucket", 9000
DISK_BYTES = 200 << 30
#: More simultaneous starts would take so much of the shared cores that the voters time out.
STARTS_AT_ONCE = 10
#: A usual buffer would hold only two packets of a slow link.
SLOW_LINK_BUFFER_MS = 2_000

#: Creates a directory with a file system of the given size. The default is in memory, because fifty machines would
#: otherwise wait for one disk.
MountDisk = Callable[[Path, int], None]


class Release(NamedTuple):
    """An installed release."""

    python: str
    #: The directory that contains the release's packages.
    folder: Path

    def build_environment(self) -> dict[str, str]:
        # The working directory is this checkout, whose packages would otherwise come first.
        return {"PYTHONPATH": str(self.folder), "PYTHONSAFEPATH": "1"}


class RentedWorker(NodeProcess):
    """A node that learns about its cluster from the join value in its environment, or from a provider's flags."""

    def command(self) -> list[str]:
        options = ("--data-dir", str(self.folder), "--cpu-slots", str(self.cpu_slots))
        return [*self.launcher, self.python, "-m", "ringrift_cluster", "serve", *options, *self.flags]


@dataclass
class VoterCluster(RecoveryCluster):
    """Voters whose disks can be slowed down."""

    #: The release that each new machine runs. None is the code of this checkout.
    image: Release | None = None

    def install_image(self, node: NodeProcess) -> None:
        """Select the release that a node runs from its next start."""
        if self.image:
            node.python = self.image.python
            node.environment = {**node.environment, **self.image.build_environment()}

    def configure_nodes(self) -> None:
        super().configure_nodes()
        library, source = self.folder / "slow_disk.so", Path(__file__).with_name("slow_disk.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", f"-DSCALE={SCALE}", "-o", library, source], check=True)
        for name, node in self.nodes.items():
            variables = {"LD_PRELOAD": str(library), "SLOW_DISK": str(self.folder / f"{name}.slow-disk")}
            node.environment = {**node.environment, **variables}
            self.install_image(node)


class Fleet:
    def __init__(
        self,
        cluster: VoterCluster,
        network: Network,
        worker_names: Sequence[str],
        mount_disk: MountDisk,
        cleanup: contextlib.ExitStack,
    ) -> None:
        self.cluster = cluster
        self.network = network
        self.rentals: dict[str, Rental] = {}
        self.programs_log = cluster.folder / "programs.log"
        self.programs_log.touch()
        #: The model of the simulated GPU of each worker that has one.
        self.gpu_models: dict[str, str] = {}
        #: The machines that have a temporary fault, and that an observer therefore does not ask.
        self.faulty_machines: set[str] = set()
        self._unused_names = iter(worker_names)
        self._mount_disk = mount_disk
        self._cleanup = cleanup
        assignments = self.run_cli("nodes", "join-command", "--env").splitlines()
        self._join_variables = dict(line.split("=", 1) for line in assignments)

    @property
    def voter(self) -> NodeProcess:
        return next(node for node in self.cluster.voter_nodes if node.alive and node.name not in self.faulty_machines)

    def run_cli(self, *words: str) -> str:
        return self.cluster.run_cli(self.voter, *words)

    def list_workers(self) -> list[str]:
        return [name for name, rental in self.rentals.items() if rental.destroyed_s is None]

    def start_worker(self, provider_flags: Sequence[str] = ()) -> str:
        """Start a worker with one slot on a new machine, and return the machine's name without waiting for it."""
        name, cluster = next(self._unused_names), self.cluster
        variables = {"MACHINE": name, "PROGRAMS_LOG": str(self.programs_log)}
        variables |= {} if provider_flags else self._join_variables
        self._mount_disk(cluster.folder / name, DISK_BYTES)
        cluster.nodes[name] = worker = RentedWorker(
            name,
            cluster="",
            port=0,
            folder=cluster.folder / name,
            role="follower",
            cpu_slots=1,
            flags=(*(provider_flags or ("--node-id", name)), *cluster.hosts.flags),
            launcher=self.network.launcher(name),
            environment=variables | (self._simulate_gpu(name) if name in self.gpu_models else {}),
            log_file=cluster.folder / f"{name}.log",
        )
        cluster.install_image(worker)
        self.rentals[name] = Rental(time.time())
        worker.start()
        return name

    def start_permanent_worker(self) -> str:
        """Start a follower that is not ephemeral, and therefore cannot use the join value."""
        folder, name = self.cluster.folder, f"w{len(self.rentals) + 1}"
        credentials = ("--tls-ca", str(folder / "ca.crt"), "--join-token-file", str(folder / "join"))
        return self.start_worker(
            ("--node-id", name, "--role", "follower", "--cluster", self.voter.cluster, *credentials)
        )

    def _simulate_gpu(self, name: str) -> dict[str, str]:
        folder = self.cluster.folder
        if not (folder / "libnvidia-ml.so.1").exists():
            compile_fake_library(folder)
        device = f'device uuid=GPU-{name} name="{self.gpu_models[name]}" total=24 used=0 busy=90'
        (folder / f"{name}.nvml").write_text(f"driver version=580.95 cuda=13000\n{device}\n")
        return {"LD_LIBRARY_PATH": str(folder), "FAKE_NVML": str(folder / f"{name}.nvml")}

    def get_fault_file(self, name: str, fault: str) -> Path:
        """Return the file whose existence tells `program.sh` or `slow_disk.c` that a machine has a fault."""
        return self.cluster.folder / f"{name}.{fault}"

    def add_link_rules(self, rules: Rules) -> None:
        self._cleanup.enter_context(self.network.rules(rules))

    def join_workers(self, count: int) -> None:
        for started_count in range(0, count, STARTS_AT_ONCE):
            for _ in range(min(STARTS_AT_ONCE, count - started_count)):
                self.start_worker()
            self.wait_for_workers()

    def wait_for_workers(self) -> None:
        wait_until(self._have_workers_joined, "the workers to join", SETUP_S, interval_s=1.0)

    def _have_workers_joined(self) -> bool:
        return set(self.list_workers()) <= {row["peer"] for row in self.voter.get("/peers")["peers"]}

    def slow_down_link(self, name: str, bytes_per_s: int) -> None:
        mbit = 8e-6 * bytes_per_s
        self.network.limit_bandwidth(name, mbit, mbit, SLOW_LINK_BUFFER_MS)
        self.rentals[name].has_slow_link = True

    def destroy_worker(self, name: str) -> None:
        """Remove a machine without notice. The link is cut first, so that no connection closes."""
        self.add_link_rules(between([name], [*self.cluster.voting, BUCKET]))
        self.rentals[name].destroyed_s = time.time()
        worker = self.cluster.nodes[name]
        self.cluster.signal_machine(worker, signal.SIGSTOP)
        unmount(worker.folder, patience_s=0)
        self.cluster.destroy_machine(worker)


@contextlib.contextmanager
def open_fleet(
    folder: Path,
    voters: int,
    max_workers: int,
    *,
    has_bucket: bool = False,
    scale: int = SCALE,
    image: Release | None = None,
    mount_disk: MountDisk = mounted,
) -> Iterator[Fleet]:
    """Start the voters of a fleet. `max_workers` includes replacements. The nodes' logs remain in `folder`."""
    worker_names = [f"w{number + 1}" for number in range(max_workers)]
    machines = folder / "machines"
    with contextlib.ExitStack() as cleanup:
        mounted(machines, DISK_BYTES)
        cleanup.callback(unmount, machines)
        cleanup.callback(_copy_logs, machines, folder)
        voter_names = RecoveryCluster.names(voters, 0)
        for name in voter_names:
            mount_disk(machines / name, DISK_BYTES)
        network = cleanup.enter_context(open_wide_area([*voter_names, BUCKET], worker_names, scale))
        flags = cleanup.enter_context(_serve_bucket(network, machines)) if has_bucket else ()
        cluster = VoterCluster(
            machines,
            voters,
            followers=0,
            network=network,
            hosts=Hosts(snapshot_every_entries=10_000, flags=flags),
            credentials=Credentials(machines),
            start_timeout_s=SETUP_S,
            image=image,
        )
        cleanup.callback(cluster.stop)
        cluster.start()
        voter = cluster.voter_nodes[0]
        wait_until(lambda: voter.get("/status")["alive_peers"] == voters, "the voters to join", SETUP_S)
        yield Fleet(cluster, network, worker_names, mount_disk, cleanup)


def _copy_logs(source: Path, target: Path) -> None:
    for log in source.glob("*.log"):
        shutil.copy(log, target)


@contextlib.contextmanager
def _serve_bucket(network: Network, folder: Path) -> Iterator[tuple[str, ...]]:
    """Run an S3-compatible server on its own host, and yield the flags with which a node uses it."""
    host = network.address(BUCKET)
    url = f"http://{host}:{BUCKET_PORT}"
    command = [*network.launcher(BUCKET), sys.executable, "-m", "moto.server", "-H", host, "-p", str(BUCKET_PORT)]
    with (folder / "bucket.log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as server:
        try:
            wait_until(lambda: httpx.get(url), "the bucket", SETUP_S)
            s3.client(url).create_bucket(Bucket=BUCKET)
            yield (
                *("--object-store", f"s3://{BUCKET}/fleet", "--object-store-endpoint", url),
                *("--object-store-region", "us-east-1", "--object-store-credentials-file", str(s3.credentials(folder))),
            )
        finally:
            server.kill()
