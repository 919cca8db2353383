"""The observations of one run. Times in seconds are those of the host's wall clock."""

from __future__ import annotations

from typing import Any

from msgspec import Struct


class Rental(Struct):
    """The life of a worker's machine, from the start of its node process."""

    started_s: float
    destroyed_s: float | None = None
    has_slow_link: bool = False
    #: The start and the end of each fault. Faults can overlap.
    outages: list[tuple[float, float]] = []


class ProgramRun(Struct):
    """One start of a program, as the program has recorded it."""

    job: str
    machine: str
    stage: str
    started_s: float
    planned_s: float
    #: The number of self-play games.
    games: int
    #: None if the program still runs or was killed.
    ended_s: float | None = None
    #: The self-play jobs whose games a training program has received.
    window: list[str] = []
    #: The `version` in the program's copy of the project. None if the program was killed before it recorded one.
    version: int | None = None


class Record(Struct, kw_only=True):
    #: When the project was added.
    started_s: float
    ended_s: float = 0.0
    #: The wall time at which the cluster's clock was zero.
    clock_origin_s: float = 0.0
    rentals: dict[str, Rental] = {}
    programs: list[ProgramRun] = []
    #: The first occurrence of each distinct alert.
    alerts: list[dict[str, Any]] = []
    #: When each alert, avoided node and advice of `status` first appeared.
    messages: dict[str, float] = {}
    #: When the fault of the case began, and on which machines.
    fault_s: float = 0.0
    victims: list[str] = []
    #: When the fault ended, if it was an outage.
    repaired_s: float = 0.0
    #: The growth of the cluster's bill across an outage, and the true rent of that time.
    billed_cents: float = 0.0
    rent_cents: float = 0.0
    #: The exit code of each `run` command that waited through an outage, or None if the command still waits.
    exit_codes: dict[str, int | None] = {}
    #: The cluster's division of the machine time at the end, in percent.
    accounts: dict[str, float] = {}
    #: Samples of the log stream that each follower receives, without the overhead of HTTP and TLS.
    log_bytes_per_s: list[float] = []
    events: list[dict[str, Any]] = []
    #: The cluster state at the end.
    tables: dict[str, Any] = {}

    @property
    def outage(self) -> tuple[float, float]:
        """The start and the end of the outage. The span is empty if the run had none."""
        return self.fault_s, self.repaired_s or self.fault_s

    def list_events(self, *kinds: str) -> list[dict[str, Any]]:
        return [event for event in self.events if event["kind"] in kinds]


def parse_programs_log(text: str) -> list[ProgramRun]:
    runs = {}
    for kind, job, process, at_s, *details in map(str.split, text.split("\n")[:-1]):
        if kind == "start":
            machine, stage, planned_ms, games = details
            runs[job, process] = ProgramRun(job, machine, stage, float(at_s), int(planned_ms) / 1000, int(games))
        elif kind == "read":
            runs[job, process].window += details
        elif kind == "version":
            runs[job, process].version = int(details[0])
        elif kind == "end":
            runs[job, process].ended_s = float(at_s)
        else:  # The machine has lost power. The line has its name in place of a job.
            for run in runs.values():
                if run.machine == job and run.ended_s is None:
                    run.ended_s = float(at_s)
    return list(runs.values())
