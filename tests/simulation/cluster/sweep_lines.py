"""Runs the lines of a sweep's job, as `executors.process.line_runner` does, and reports them as the agent does."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from typing import NamedTuple

from executors.storage.upload import UploadFailed
from statemachine import queries
from statemachine.commands.sweeps import LineOutcome, ReportLines
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.types import Output
from tests.simulation.cluster.machines import Machine, Process
from tests.simulation.cluster.outputs import SimulatedUploader
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import SMALL_FILE_BYTES, World
from tests.support.state_machine import digest_of

#: The real window is shorter than a step, so no fault could interrupt a shared job.
WINDOW_MS = 3 * MINUTE_MS
LINE_ERROR = "the line failed"
FAULTY_NODE_EXIT_CODE = 101


class Line(NamedTuple):
    work: str
    run_ms: int
    exit_code: int
    has_results: bool


def write_line(seconds: int, exit_code: int = 0, *, writes_file: bool = False) -> str:
    return f"sleep {seconds}; {'touch result; ' * writes_file}exit {exit_code}"


def break_line_on_node(text: str, node: str) -> str:
    """Return a line that fails at once on one node, as it would if that node lacked a directory."""
    return f"{text} # fails on {node}"


def find_faulty_node(text: str) -> str:
    return text.partition(" # fails on ")[2]


def parse_line(work: str, text: str, node: str) -> Line:
    if find_faulty_node(text) == node:
        return Line(work, 1_000, FAULTY_NODE_EXIT_CODE, False)
    text = text.partition("#")[0]
    seconds, exit_code = map(int, re.findall(r"\d+", text))
    return Line(work, 1_000 * seconds, exit_code, "touch" in text)


@dataclass
class LineRun:
    """The lines that one job runs unless it is interrupted. Like the job's journal, it outlasts the process."""

    job: Job
    machine: Machine
    process: Process
    lines: list[Line]
    is_shared: bool
    #: The number of lines that have started. The latest of them is the job's last line if the job ends now.
    started_count: int = 0
    is_reported: bool = False
    #: The lines that must run again, because their results could not be stored.
    unstored_lines: set[str] = field(default_factory=set)

    @property
    def elapsed_ms(self) -> int:
        return self.process.total_ms - self.process.remaining_ms

    @property
    def is_running(self) -> bool:
        return self.machine.processes.get(self.job.job) is self.process and self.process.remaining_ms > 0

    @property
    def ended_lines(self) -> list[Line]:
        return self.lines[: self.started_count - (self.process.remaining_ms > 0)]


class SweepLines:
    def __init__(self, world: World, storage: Storage) -> None:
        self._world = world
        self._storage = storage
        #: The runs of the jobs that can still report, by fence.
        self.runs: dict[int, LineRun] = {}
        #: The lines whose results each archive contains, by digest.
        self.archives: dict[str, list[str]] = {}
        self.archive_bytes = SMALL_FILE_BYTES
        #: Called with each line that starts.
        self.start_observers: list[Callable[[LineRun, Line], None]] = []

    def list_lines(self, job: Job) -> list[Line]:
        """Return the lines of a job up to the one that runs when the window closes. Empty for any other job."""
        if not self._world.state.work[job.work].is_of_sweep:
            return []
        assignments = queries.node_job_assignments(self._world.state, job.peer)
        texts = next(assignment.lines for assignment in assignments if assignment.job.job == job.job)
        lines: list[Line] = []
        for work, text in texts.items():
            if sum(line.run_ms for line in lines) < WINDOW_MS:
                lines.append(parse_line(work, text, job.peer))
        return lines

    def start_lines(self, machine: Machine, job: Job, lines: list[Line]) -> None:
        is_shared = bool(self._world.state.work[job.work].shares)
        self.runs[job.fence] = run = LineRun(job, machine, machine.processes[job.job], lines, is_shared)
        self.record_starts(run)

    def record_starts(self, run: LineRun) -> None:
        for line in run.lines[run.started_count :]:
            if sum(earlier.run_ms for earlier in run.lines[: run.started_count]) <= run.elapsed_ms:
                run.started_count += 1
                for observe in self.start_observers:
                    observe(run, line)

    def step(self) -> None:
        """Record the lines that have started on nodes that are cut off, and forget the jobs that have ended."""
        for fence, run in list(self.runs.items()):
            if self._world.machines.get(run.machine.name) is not run.machine:
                run.machine.processes.clear()  # The machine no longer exists.
            self.record_starts(run)
            job = self._world.state.jobs.get(run.job.job)
            may_report = job is not None and job.fence == fence and (job.actual in LIVE_JOB or job.desired_on_return)
            if not may_report and not run.is_running:
                del self.runs[fence]

    def report_ended_lines(self, job: Job) -> None:
        """Report the lines before the last one, unless the job is not shared or has done so."""
        run = self.runs.get(job.fence)
        if run is None or not run.is_shared or run.is_reported:
            return
        *ended_lines, last_line = run.lines[: run.started_count]
        archive = None
        if names := [line.work for line in ended_lines if line.has_results]:
            archive = self.pack_results(names, job)
            self._storage.store(run.machine, [archive.digest])
            if not self._upload_archive(run.machine, job, archive) and run.machine.is_ephemeral:
                archive, run.unstored_lines = None, set(names)
        outcomes = tuple(_build_outcome(line, is_stored=line.work not in run.unstored_lines) for line in ended_lines)
        run.is_reported = True
        self._world.cluster.apply(ReportLines(job.job, job.fence, outcomes, archive, last_line.work))

    def store_results_of_failed_job(self, job: Job) -> Output | None:
        """Return the archive of the last line of a job that has failed or was stopped, if the cluster keeps it."""
        run = self.runs.get(job.fence)
        if run is None or not self._world.state.cluster.supports(COMMAND_RESULTS):
            return None
        last_line = run.lines[run.started_count - 1]
        if not last_line.has_results:
            return None
        archive = self.pack_results([last_line.work], job)
        self._storage.store(run.machine, [archive.digest])
        self._upload_archive(run.machine, job, archive)
        return archive

    def pack_results(self, names: list[str], job: Job) -> Output:
        digest = digest_of(f"{job.fence} {names}")
        self.archives[digest] = names
        self._world.file_sizes[digest] = self.archive_bytes
        return Output("lines", digest, self.archive_bytes, SWEEP_RESULTS)

    def _upload_archive(self, machine: Machine, job: Job, archive: Output) -> bool:
        """Return whether the upload has succeeded. One that would take more than a step counts as failed."""
        with closing(SimulatedUploader(self._world, self._storage, machine, job).upload_outputs((archive,))) as upload:
            try:
                upload.send(None)
            except StopIteration:
                return True
            except UploadFailed:
                pass
        return False


def _build_outcome(line: Line, *, is_stored: bool) -> LineOutcome:
    if not is_stored:
        return LineOutcome(line.work, line.run_ms, 0, "infrastructure", "cannot store the results")
    if line.exit_code:
        return LineOutcome(line.work, line.run_ms, line.exit_code, "user", LINE_ERROR, line.has_results)
    return LineOutcome(line.work, line.run_ms, has_results=line.has_results)
