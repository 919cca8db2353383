"""The record of a run: the faults, and the observations from which the checks judge the cluster."""

from __future__ import annotations

from msgspec import Struct

STARTER, SLEEPER = "connect-four", "sleeper"
CONFIGS = (STARTER, SLEEPER)
#: The end of an outage that has not ended.
NEVER_S = 1e9


class Outage(Struct):
    """One fault of one machine. All times in a record are seconds since the start of the run."""

    kind: str
    machine: str
    is_voter: bool
    start_s: float
    #: When the machine returned, or when the operator began to replace it.
    lost_until_s: float = NEVER_S
    #: When the machine had returned, or the operator had finished.
    end_s: float = NEVER_S


class Program(Struct, frozen=True):
    machine: str
    config: str
    stage: str


class Activity(Struct, frozen=True):
    """The programs in the process tables of the machines that had no fault."""

    at_s: float
    programs: frozenset[Program]


class Usage(Struct, frozen=True):
    """The resources of one node process."""

    machine: str
    pid: int
    memory_bytes: int
    open_files: int
    threads: int
    #: All processes of the machine, including jobs and zombies.
    processes: int


class ConfigSample(Struct, frozen=True):
    #: The value of `ConfigState` that `status` shows.
    state: str
    generations: int
    #: The digests of all champions so far, oldest first.
    champions: tuple[str, ...]
    #: Whether a machine without a fault has an intact file of the champion.
    has_champion_file: bool
    champion_generation: int
    #: All games that the config has played.
    games: int
    #: The generation of the newest model that has a training state, and the number of training jobs that the file of
    #: that state has counted. The number is None if no machine without a fault has the file.
    state_generation: int = 0
    state_trainings: int | None = 0


class Sample(Struct, frozen=True):
    """The answers of the cluster, and the facts on the machines' disks."""

    start_s: float
    end_s: float
    #: The output of `ringrift-node status`.
    text: str
    #: Empty unless a request has failed, in which case the remaining fields are empty.
    error: str = ""
    leader: str = ""
    #: The kind and the sentence of each alert.
    alerts: tuple[tuple[str, str], ...] = ()
    configs: dict[str, ConfigSample] = {}
    usages: tuple[Usage, ...] = ()
    #: The node that gave the alerts.
    responder: str = ""


class Record(Struct):
    #: When the fleet was complete and trained both configs.
    fleet_ready_s: float = NEVER_S
    #: The champions of the starter project before the upgrade.
    first_champions: tuple[str, ...] = ()
    outages: list[Outage] = []
    activities: list[Activity] = []
    samples: list[Sample] = []
