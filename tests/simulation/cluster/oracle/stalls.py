"""Asserts that a config which stands still beside an idle machine raises an alert, and that no other config does.

An alert is also accepted while matches are played and another stage waits for a person, a node or a retry, while a
stage has failed permanently, and while a job is unusually silent. No alert is required just after a change of the
config, or while the idle node is reserved for another config's gang.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.diagnostics.node_survey import SchedulingForecast
from statemachine.commands import Command
from statemachine.commands.artifacts import AddGames, QueueGames
from statemachine.commands.jobs import CompleteJob, ReportInputTransfer, ReportOutputUpload
from statemachine.jobs.hung_jobs import find_progress_history
from statemachine.query_results import Alarm
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import LIVE_WORK
from statemachine.work.gang_members import list_gang_members
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import is_node_idle
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The time without progress after which the alert is due.
STALL_MS = 5 * MINUTE_MS
#: The longest stop without an alert. The simulation reads the alerts only every 5 minutes.
MAX_SILENT_STOP_MS = 15 * MINUTE_MS
#: The time after which a running program is certainly no crash on starting.
STARTUP_MS = MINUTE_MS
#: The reasons with which a config counts as stalled even while its matches are played.
FAULT_CODES = frozenset({"retry", "node", "person"})


def is_config_stall(alert: Alarm) -> bool:
    return alert.kind == "stalled" and bool(alert.config)


class StallOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: When each config last ran a program, transferred a file, was changed or paused, or had its alert.
        self._excused_at_ms: dict[str, int] = {}
        #: When a job of each config last delivered games, data or a model.
        self._delivered_at_ms: dict[str, int] = {}
        #: When each job last uploaded a part of its outputs.
        self._uploaded_at_ms: dict[str, int] = {}
        self._idle_since_ms: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        self._excused_at_ms.clear()
        self._delivered_at_ms.clear()

    def _observe_command(self, command: Command) -> None:
        world = self._world
        if isinstance(command, AddGames | QueueGames):
            self._excused_at_ms[command.config] = world.now_ms
        elif isinstance(command, ReportInputTransfer):
            jobs = filter(None, map(world.state.jobs.get, command.jobs))
            self._excused_at_ms.update((job.config, world.now_ms) for job in jobs)
        elif isinstance(command, ReportOutputUpload) and command.done_bytes:
            if self._belongs_to_stage(job := world.state.jobs[command.job]):
                self._excused_at_ms[job.config] = world.now_ms
                self._uploaded_at_ms[job.job] = world.now_ms
        elif isinstance(command, CompleteJob) and self._belongs_to_stage(job := world.state.jobs[command.job]):
            self._excused_at_ms[job.config] = world.now_ms
            if command.outputs and job.work_type != "evaluation":
                self._delivered_at_ms[job.config] = world.now_ms

    def _belongs_to_stage(self, job: Job) -> bool:
        config = self._world.state.config(job.config)
        return config is not None and job.work_type in config.stages

    def _list_running_jobs(self) -> list[Job]:
        """Return the jobs of stages whose programs really run, on machines that have power and a network."""
        machines = (machine for machine in self._world.machines.values() if machine.is_reachable)
        jobs = (self._world.state.jobs.get(name) for machine in machines for name in machine.processes)
        return [job for job in jobs if job and job.actual in LIVE_JOB and self._belongs_to_stage(job)]

    def observe_step(self) -> None:
        world, state = self._world, self._world.state
        active_keys = {job.config for job in self._list_running_jobs() if job.started_at_ms < state.now_ms}
        self._excused_at_ms = {
            key: world.now_ms if key in active_keys else self._excused_at_ms.get(key, world.now_ms)
            for key, config in state.configs().items()
            if config.enabled
        }
        idle_nodes = (name for name in state.peers if is_node_idle(world, name))
        self._idle_since_ms = {name: self._idle_since_ms.get(name, world.now_ms) for name in idle_nodes}

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        for alert in filter(is_config_stall, alerts):
            self._world.record_event("stalled config", alert.sentence)
            if progress := self._describe_progress(alert):
                self._world.findings.report(Rule.STALLS, f"{progress}, but an alert says: {alert.sentence}")
        for key in self._excused_at_ms:
            if any(_reports_stall(alert, key) for alert in alerts):
                self._excused_at_ms[key] = self._world.now_ms
            self._check_silent_stop(key)

    def _describe_progress(self, alert: Alarm) -> str:
        state = self._world.state
        if any(config == alert.config for _, config in state.index.open_failures):
            return ""  # After a permanent failure, neither its retries nor the other stages count as progress.
        if self._world.now_ms - self._delivered_at_ms.get(alert.config, -STALL_MS) < STALL_MS:
            return "a job has just delivered its result"
        for name, at_ms in self._uploaded_at_ms.items():
            if at_ms == self._world.now_ms and self._serves_live_item(name, alert.config):
                return f"the upload of {name} is advancing"
        jobs = [job for job in self._list_running_jobs() if job.config == alert.config]
        if any(reason.code in FAULT_CODES for reason in alert.reasons):
            jobs = [job for job in jobs if job.work_type != "evaluation"]
        # A replacement runs for one more step after the job that it replaced has been reinstated.
        jobs = [job for job in jobs if not job.replaced]
        jobs = [job for job in jobs if state.now_ms - job.started_at_ms >= STARTUP_MS]
        jobs = [job for job in jobs if not self._has_outlasted_recent_jobs(job)]
        for job in jobs:
            is_whole_gang_running = all(member in jobs for member in list_gang_members(state.jobs, job))
            if is_whole_gang_running and state.work[job.work].status in LIVE_WORK:
                return f"{job.job} is advancing"
        return ""

    def _serves_live_item(self, name: str, key: str) -> bool:
        state = self._world.state
        return state.jobs[name].config == key and state.work[state.jobs[name].work].status in LIVE_WORK

    def _has_outlasted_recent_jobs(self, job: Job) -> bool:
        """Simulated programs report no progress, so a much larger job looks like a stuck job."""
        state = self._world.state
        history = find_progress_history(state, job)
        durations_ms = history.silences_ms if history else ()
        limit_ms = 3 * max(durations_ms) if len(durations_ms) >= 3 else state.timing.hung_floor_ms
        return state.now_ms - job.started_at_ms > limit_ms

    def _check_silent_stop(self, key: str) -> None:
        world, state = self._world, self._world.state
        setting = state.settings[f"config/{state.index.root_config(key)}"]
        silent_ms = min(world.now_ms - self._excused_at_ms[key], state.now_ms - setting.at_ms)
        for node, idle_since_ms in self._idle_since_ms.items():
            is_overdue = min(silent_ms, world.now_ms - idle_since_ms) >= MAX_SILENT_STOP_MS
            if is_overdue and not self._is_reserved_for_gang_of_other_config(node, key):
                description = f"{key} has stood still for {silent_ms // MINUTE_MS} min without an alert"
                world.findings.report(Rule.STALLS, f"{description}, although {node} is idle")

    def _is_reserved_for_gang_of_other_config(self, node: str, key: str) -> bool:
        state = self._world.state
        name, is_reserved = SchedulingForecast(state).assignment_by_node.get(node, ("", False))
        if not is_reserved:
            return False
        spec = state.work[name].spec
        return spec.config != key and state.resource_needs(spec).nodes > 1


def _reports_stall(alert: Alarm, key: str) -> bool:
    """The alert of a work type, or of a node that starts no jobs, is enough if it names one of the config's items."""
    if alert.kind not in ("stalled", "jobs_not_starting"):
        return False
    return alert.config == key if alert.config else f"{key}-" in alert.sentence
