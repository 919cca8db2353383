"""The physical machines: their hardware, disks and processes. The cluster state only knows what their nodes report."""

from __future__ import annotations

from collections.abc import Coroutine
from dataclasses import dataclass, field
from enum import StrEnum

from msgspec.structs import replace

from executors.machine.gpu.health import SuspectGpuTracker
from executors.results.killed_shims import KillEvidence
from executors.storage.metadata import ArtifactMetadata
from statemachine.commands.jobs import CompleteJob
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Gpu, PeerFacts
from tests.simulation.cluster.gpus import GpuEnvironment
from tests.simulation.cluster.units import GIB

GANG_NETWORK = "gang-network:east"
STORAGE = "storage"
BAD_NODE = "bad"
#: The speed of self-play and matches on each GPU model. Any other model has the speed 1.
GPU_SPEEDS = {"T4": 0.25, "L4": 1, "A100": 2.5}


class Defect(StrEnum):
    """The ways in which a node is permanently bad, although it sends heartbeats."""

    #: Rented machines have less GPU memory than their type offers, or no working GPU.
    LACKS_OFFER = "lacks what it offered"
    CANNOT_BUILD = "cannot build"
    #: The preparation of every job hangs, as with a stalled download.
    HANGS = "hangs"
    #: The stronger player of every match crashes in many games, and loses them.
    CRASHES = "crashes a player"
    #: The weaker player of every match wins nearly all games.
    BIASED = "reports biased results"
    #: The first player of every match fails to start.
    PLAYER_CANNOT_START = "cannot start a player"


class GameDefect(StrEnum):
    """The ways in which a node's self-play succeeds with worthless games. Both are 50 times as fast as sound games."""

    ONE_MOVE = "one-move games"
    #: The games have the usual length.
    NONSENSE = "fast nonsense"


@dataclass
class Disk:
    """A node's artifact store."""

    #: The stored files by digest, oldest first, each with the metadata next to it.
    files: dict[str, ArtifactMetadata] = field(default_factory=dict)
    #: The files that an earlier cluster stored and the current one does not list.
    orphans: dict[str, ArtifactMetadata] = field(default_factory=dict)
    #: The received bytes of incomplete files, from which a transfer resumes.
    partial_bytes: dict[str, int] = field(default_factory=dict)
    #: The results of the programs that have ended, by job, until the node has reported them.
    results: dict[str, CompleteJob] = field(default_factory=dict)
    #: The programs that had ended, but were not reported, when the machine lost power.
    ended_processes: dict[str, Process] = field(default_factory=dict)
    #: The space that other programs leave to the store, or None if the space is ample.
    capacity_bytes: int | None = None
    #: Whether the node has reported a low disk.
    is_low: bool = False

    def __contains__(self, digest: str) -> bool:
        return digest in self.files or digest in self.orphans


@dataclass
class Process:
    """A running program."""

    fence: int
    total_ms: int
    remaining_ms: int
    #: The time without an acknowledged heartbeat after which the program is killed.
    lease_ms: int
    lacks_memory: bool = False
    game_defect: GameDefect | None = None

    def delay(self, extra_ms: int) -> None:
        self.total_ms += extra_ms
        self.remaining_ms += extra_ms


@dataclass
class Preparation:
    """The files of a job that has not started yet."""

    #: The files that the job has asked for, which the node does not evict.
    digests: set[str] = field(default_factory=set)
    failed_digests: set[str] = field(default_factory=set)
    #: The time in milliseconds since which each file has had neither a reachable holder nor a report of progress.
    unreachable_since: dict[str, int] = field(default_factory=dict)
    #: The cluster's time of the last report of progress that the agent has seen.
    reported_at_ms: int = 0


@dataclass
class Machine:
    name: str
    facts: PeerFacts
    role: str = "follower"
    is_ephemeral: bool = False
    is_rented: bool = False
    #: When the node hands over its work because of its time limit, or None if it has none.
    ends_at_ms: int | None = None
    defect: Defect | None = None
    game_defect: GameDefect | None = None
    #: The speed relative to other machines with the same GPU model, for example because of the CPU.
    speed_factor: float = 1
    gpu_environment: GpuEnvironment = field(default_factory=GpuEnvironment)
    #: Whether CUDA fails in every program, although the GPUs are listed.
    has_broken_gpus: bool = False
    gpu_suspects: SuspectGpuTracker = field(default_factory=SuspectGpuTracker)
    #: The size of the store above which the node evicts copies, or 0 if it has no quota.
    quota_bytes: int = 0
    #: The name of the join token with which the node obtains its own token.
    join_token: str = ""
    #: The digest of the node's token, or empty before it has one.
    token_digest: str = ""
    is_on: bool = True
    #: Whether the machine has lost its network. Unlike a power failure, this does not restart its node.
    is_cut_off: bool = False
    #: Whether the machine's programs pause while it is cut off.
    is_frozen: bool = False
    #: When the cluster last acknowledged a heartbeat.
    heard_at_ms: int = 0
    #: Whether the node accepts no connections, so that it must upload its files.
    is_behind_nat: bool = False
    #: The bandwidth that all transfers of the machine share, or 0 if a transfer takes no time.
    link_bytes_per_s: int = 0
    #: Whether the node stops after it has obtained its token, before it registers.
    stops_before_joining: bool = False
    incarnation: int = 1
    restarts_without_reboot: int = 0
    disk: Disk = field(default_factory=Disk)
    processes: dict[str, Process] = field(default_factory=dict)
    #: The jobs that are being prepared, by ID.
    preparations: dict[str, Preparation] = field(default_factory=dict)
    #: The running uploads of the outputs in `disk.results`, by job.
    uploads: dict[str, Coroutine[None, None, None]] = field(default_factory=dict)
    #: For each code version that failed to build, the number of failures and the time of the next attempt.
    failed_builds: dict[str, tuple[int, int]] = field(default_factory=dict)
    #: The evidence about each job that was killed together with the node, by ID, and the job that really caused it.
    kill_evidence: dict[str, KillEvidence] = field(default_factory=dict)
    hungry_job: str = ""
    #: When the machine last ran a program, or None if it never did.
    worked_at_ms: int | None = None

    @property
    def speed(self) -> float:
        return self.speed_factor * GPU_SPEEDS.get(self.facts.gpus[0].name, 1) if self.facts.gpus else 1

    @property
    def is_permanent(self) -> bool:
        return not self.is_ephemeral and not self.is_rented

    @property
    def is_reachable(self) -> bool:
        return self.is_on and not self.is_cut_off

    @property
    def boot_id(self) -> str:
        return f"boot-{self.incarnation - self.restarts_without_reboot}"

    def power_off(self) -> None:
        self.is_on = False
        self.disk.ended_processes |= {name: run for name, run in self.processes.items() if run.remaining_ms <= 0}
        self.processes.clear()
        self.preparations.clear()
        self.uploads.clear()

    def power_on(self) -> None:
        self.is_on = True
        self.incarnation += 1
        self.failed_builds.clear()
        self.gpu_suspects = SuspectGpuTracker()
        self.kill_evidence.clear()

    def restart_node(self) -> None:
        """Start the node again, without a reboot. Its programs keep running."""
        self.is_on = True
        self.incarnation += 1
        self.restarts_without_reboot += 1

    def install_release(self, level: int) -> None:
        """Install the release that supports feature levels up to `level`."""
        self.facts = replace(self.facts, release=f"0.{level}.0", feature_level=level)


def build_facts(
    name: str,
    *,
    gpus: int = 0,
    gpu_model: str = "L4",
    gpu_gib: float = 20,
    slots: int = 4,
    labels: tuple[str, ...] = (),
) -> PeerFacts:
    cards = tuple(Gpu(f"{name}-gpu{number}", gpu_model, int(gpu_gib * GIB)) for number in range(gpus))
    return PeerFacts(
        cpu_slots=slots, ram_bytes=64 * GIB, gpus=cards, labels=labels, feature_level=SUPPORTED_FEATURE_LEVEL
    )
