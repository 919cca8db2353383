"""Asserts that each line of a sweep has the guarantees of a job of its own, although lines share jobs."""

from __future__ import annotations

from ringrift_cluster.scheduler.failing_sweeps import is_node_blamed, iter_all_series
from statemachine.commands import Command
from statemachine.commands.failure_series import RepeatElsewhere
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob
from statemachine.commands.sweeps import AddLines, ReportLines
from statemachine.commands.work import RetryWork
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.schema.jobs import LIVE_JOB, Actual, Job
from statemachine.schema.work import LIVE_WORK, Clearance, Work, WorkStatus
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.sweep_lines import WINDOW_MS, Line, LineRun, SweepLines, find_faulty_node, parse_line
from tests.simulation.cluster.world import World
from tests.support.node_failures import count_recorded_failures


class SweepOracle:
    def __init__(self, world: World, agents: SweepLines) -> None:
        self._world = world
        self._agents = agents
        self._sweeps: set[str] = set()
        #: The runs in which each line has started since its last manual retry, by its ID and sequence number.
        self._runs: dict[tuple[str, int], list[LineRun]] = {}
        #: The job row that has finished each of these lines.
        self._outcomes: dict[tuple[str, int], str] = {}
        #: The ID and the fence of the runs that precede a line's manual retry. Such a run may still have other lines.
        self._retried_runs: set[tuple[str, int]] = set()
        #: The machine time of each sweep, and the failures of each node, before the current command.
        self._usage_ms: dict[str, int] = {}
        self._node_failures: dict[str, int] = {}
        #: The lines that the cluster has repeated since their last manual retry, with the nodes where they failed.
        self._repeated_from: dict[tuple[str, int], set[str]] = {}
        world.cluster.observers.append(self._observe_command)
        agents.start_observers.append(self._observe_start)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.SWEEPS, description)

    def observe_restore(self) -> None:
        self._runs.clear()
        self._outcomes.clear()
        self._repeated_from.clear()
        self._remember_totals()

    def _remember_totals(self) -> None:
        self._usage_ms = self._sum_usage_ms()
        self._node_failures = {name: count_recorded_failures(node) for name, node in self._world.state.peers.items()}

    def _sum_usage_ms(self) -> dict[str, int]:
        return {row.work_type: row.total_ms for row in self._world.state.index.usage.get("", {}).values()}

    def _observe_start(self, run: LineRun, line: Line) -> None:
        item = self._world.state.work.get(line.work)
        if item is None:
            return  # A restore has undone the submission.
        if (item.work, item.seq) in self._outcomes:
            self._report(f"{line.work} started in {run.job.job}, although it has an outcome")
        runs = self._runs.setdefault((item.work, item.seq), [])
        if runs and not self._was_interrupted(runs[-1], line):
            self._report(f"{line.work} started in {run.job.job}, although nothing has interrupted {runs[-1].job.job}")
        runs.append(run)

    def _was_interrupted(self, run: LineRun, line: Line) -> bool:
        if line.work in run.unstored_lines:
            return True
        job = self._world.state.jobs.get(run.job.job)
        if run.is_running and line not in run.ended_lines and not (job is None or job.outlasts_lease):
            return False
        if job is None or job.returned_at_ms:
            return True
        return job.actual in (Actual.LOST, Actual.STOPPED) or job.error_class not in ("", "user")

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case AddLines():
                self._sweeps.add(command.work_type)
            case RetryWork():
                self._repeated_from.pop(self._forget_runs(command.work), None)
            case RepeatElsewhere():
                self._observe_repetition(command)
            case ReportLines() | CompleteJob() | FailJob() | ReleaseJob() if self._sweeps:
                job = state.jobs[command.job]
                if state.work[job.work].is_of_sweep:
                    self._check_totals(job)
                    self._check_outcomes(job)
        if self._sweeps:
            self._remember_totals()

    def _forget_runs(self, work: str) -> tuple[str, int]:
        key = work, self._world.state.work[work].seq
        self._retried_runs.update((work, run.job.fence) for run in self._runs.pop(key, ()))
        self._outcomes.pop(key, None)
        return key

    def _observe_repetition(self, command: RepeatElsewhere) -> None:
        state = self._world.state
        for item in map(state.work.__getitem__, command.items):
            job = state.jobs[f"{item.work}.{item.grants}"]
            if item.line and (job.peer, job.actual) != (command.peer, Actual.FAILED):
                self._report(f"{item.work} is repeated, although it has not failed on {command.peer}")
            nodes = self._repeated_from.setdefault(self._forget_runs(item.work), set())
            if command.peer in nodes:
                self._report(f"{item.work} is repeated for its second failure on {command.peer}")
            nodes.add(command.peer)

    def _check_blamed_nodes(self) -> None:
        state = self._world.state
        for node, series in iter_all_series(state):
            item = state.work.get(series.work)
            line = item.line if item is not None else ""
            if line and is_node_blamed(state, node, series) and find_faulty_node(line) != node:
                self._report(f"the healthy node {node} is blamed for the failures of {series.work_type}")

    def _check_totals(self, job: Job) -> None:
        state = self._world.state
        is_charged = job.actual not in LIVE_JOB and job.error_class != "lost"
        expected_ms = job.measure_assigned_ms(state.now_ms) if is_charged else 0
        charged_ms = self._sum_usage_ms().get(job.work_type, 0) - self._usage_ms.get(job.work_type, 0)
        if charged_ms != expected_ms:
            self._report(f"{job.job} was charged {charged_ms} ms of machine time instead of {expected_ms} ms")
        if count_recorded_failures(state.peers[job.peer]) > self._node_failures[job.peer]:
            self._report(f"{job.job} counts towards a quarantine of {job.peer}")

    def _check_outcomes(self, job: Job) -> None:
        state, run = self._world.state, self._agents.runs.get(job.fence)
        if run is None or job.replaced:
            return
        for line in run.lines:
            item = None if (line.work, job.fence) in self._retried_runs else state.work.get(line.work)
            if item is not None and item.status in (WorkStatus.COMPLETED, WorkStatus.FAILED):
                self._check_outcome(item, state.jobs[f"{item.work}.{item.grants}" if not item.job else item.job])
            elif item is not None and item.status is not WorkStatus.CANCELLED and line in run.ended_lines:
                is_reported = line is not run.lines[run.started_count - 1] or job.actual not in LIVE_JOB
                if is_reported and not self._was_interrupted(run, line):
                    self._report(f"{line.work} has ended in {job.job}, but is {item.status}")

    def _check_outcome(self, item: Work, row: Job) -> None:
        state, line = self._world.state, parse_line(item.work, item.line or "", row.peer)
        if self._outcomes.setdefault((item.work, item.seq), row.job) != row.job:
            self._report(f"{item.work} has a second outcome in {row.job}")
        if row.error_class not in ("", "user"):
            return  # The line has used up its interruptions.
        if (row.exit_code, item.status is WorkStatus.FAILED) != (line.exit_code, bool(line.exit_code)):
            self._report(f"{item.work} is {item.status} with the exit code {row.exit_code}, which is not its own")
        fence = row.shared.fence if row.shared else row.fence
        run = self._agents.runs.get(fence)
        if run is not None and line not in run.ended_lines:
            self._report(f"{item.work} is {item.status}, but has not ended in {run.job.job}")
        digests = [output.digest for output in row.outputs if output.digest in state.artifacts]
        is_kept = line.has_results and (not line.exit_code or state.cluster.supports(COMMAND_RESULTS))
        if is_kept and not any(item.work in self._agents.archives[digest] for digest in digests):
            self._report(f"the results of {item.work} are not registered")

    def check_step(self) -> None:
        """Call this after the agents have acted."""
        state = self._world.state
        if not any(state.index.group(sweep, "") for sweep in self._sweeps):
            return
        self._check_blamed_nodes()
        for item in state.work.values():
            if item.line and item.status in LIVE_WORK and state.jobs[item.job].actual not in LIVE_JOB:
                self._report(f"{item.work} is {item.status} without a live job")
            if item.line and item.cleared is Clearance.RECOVERED:
                self._report(f"the success of another line has ended the alert of {item.work}")
        for run in self._agents.runs.values():
            if run.is_running and run.machine.heard_at_ms == self._world.now_ms:
                self._check_running_job(run)

    def _check_running_job(self, run: LineRun) -> None:
        state = self._world.state
        for line in run.lines[len(run.ended_lines) :]:
            if state.work[line.work].status is WorkStatus.CANCELLED:
                self._report(f"{run.job.job} runs on, although {line.work} is cancelled")
        if run.elapsed_ms >= WINDOW_MS:
            for item in state.work.values():
                if item.line and item.job == run.job.job and item.status is WorkStatus.CLAIMED:
                    self._report(f"the long line {run.lines[-1].work} holds up {item.work}")
