"""The node agent, which reconciles the processes on a machine with the jobs that the cluster has assigned to it.

At startup, the agent scans the GPUs, reattaches to running jobs, joins the cluster and claims the machine. It then runs
these tasks concurrently:

    pass         read the assignments, then plan and perform actions (when they or a job change, or on each tick)
    heartbeat    send job progress and node facts; each acknowledged heartbeat renews the job leases
    node         measure disk space and GPUs; delete old directories
    self-check   run a test job; the first reconciliation pass waits for the result
    storage      replicate artifacts
    losses       record the loss values that training jobs report

A pass acts only on cluster state that shows this process's own incarnation. It never acts on a lower log index than an
earlier pass did, even across restarts. Skipping a pass is always safe, because each job has a shim (a supervisor
process) that stops the job when its lease expires, or at its time limit if it outlasts its lease.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from executors.agent.artifacts.service import StorageService
from executors.agent.artifacts.ssh_host_storage import SshHostStorage
from executors.agent.clones import guard_against_cloned_data_directory, report_displacement
from executors.agent.concurrency import cancel_and_wait, run_until_first_done
from executors.agent.departure import NodeShutdownCoordinator
from executors.agent.events import AgentEvents
from executors.agent.gpu_monitor import GpuMonitor
from executors.agent.heartbeat_sender import AgentRefused, HeartbeatSender, SendHeartbeat
from executors.agent.maintenance import NodeMaintenance
from executors.agent.node_facts import NodeFactsCollector
from executors.agent.node_programs import ProgramFailureTracker
from executors.agent.reconcile import (
    ActionKind,
    AgentClusterView,
    JobAction,
    JobStartLimiter,
    LocalJobPhase,
    build_agent_cluster_view,
    plan_job_actions,
)
from executors.agent.resources import NodeResources
from executors.agent.runner.job_runners import JobRunnerRegistry
from executors.agent.runtime_state import AgentRuntimeState
from executors.agent.self_check import SelfCheck
from executors.agent.state_db import StateDbError
from executors.jobs.logs import JobLogReader
from executors.machine.gpu.grant import AllowedGpuScanner
from executors.machine.gpu.nvml import GpuScanner, GpuScannerWithTimeout, NvmlScanner
from executors.pacing import LoopTimer
from statemachine.query_inputs import InputRecorder, QueryInputs
from statemachine.replica import ReplicaError
from statemachine.state import State

log = logging.getLogger(__name__)


#: Ratio of the pause between reconciliation passes to the CPU time of a pass.
PAUSE_FACTOR = 9
#: The longest pause of an agent that has had nothing to do for a while. The jobs of other nodes also trigger passes.
MAX_IDLE_PAUSE_S = 0.02
#: The CPU time of a pass can include a time for which the machine was frozen.
MAX_PAUSE_S = 2.0
#: Time that a cancelled agent waits for its disk threads, which never finish if the disk hangs.
CANCELLED_CLOSE_S = 5.0


@dataclass(frozen=True, slots=True)
class AgentStats:
    """The counters and state of an agent, for status pages and metrics."""

    incarnation: int
    joined: bool
    #: The applied Raft log index at the last reconciliation pass.
    index: int
    preparing: int
    running: int
    stopping: int
    #: Number of jobs that are waiting to restart after a failure.
    waiting: int
    reporting: int
    started: int
    restarted: int
    completed: int
    failed: int
    #: Wall-clock time of the last reconciliation pass, or 0 before the first pass.
    last_pass_at_ms: int
    not_ready: str


class Agent:
    """Runs the jobs of one node or SSH host. Use an agent only from the event loop that calls `run`."""

    def __init__(self, resources: NodeResources, send_heartbeat: SendHeartbeat, gpus: GpuScanner | None = None) -> None:
        """Create an agent, which takes ownership of `resources`. Raises StateDbError.

        `gpus` scans the GPUs of the machine that runs the jobs. The default scans this machine.
        """
        self.events = events = AgentEvents()
        self.resources = resources
        self.runtime = runtime = AgentRuntimeState(ProgramFailureTracker(events.program_failed.emit))
        self.options = resources.options
        self.gpus: GpuScanner = GpuScannerWithTimeout(gpus or AllowedGpuScanner(NvmlScanner(), self.options.gpu_grant))
        self.logs = JobLogReader(resources.data_dir)
        self._replica = resources.replica
        self._clock = resources.clock
        self._halt = asyncio.Event()
        self._adopted = asyncio.Event()
        self._ended = asyncio.Event()
        self._started = False
        self._is_refused = False
        self._index = resources.state_db.last_acted_log_index
        self._input_recorder = InputRecorder()
        #: The inputs of the last pass. While this is None, every Raft log entry requests another pass.
        self._view_inputs: QueryInputs | None = None
        self._last_pass_at_ms = 0
        self._pass_cpu_s = 0.0
        self._pass_timer = LoopTimer(MAX_IDLE_PAUSE_S)
        self._start_limits = JobStartLimiter(resources, runtime)
        self.gpu_monitor = GpuMonitor(resources, runtime, self.gpus)
        self.node = NodeFactsCollector(resources, self.gpu_monitor)
        self.self_check = SelfCheck(resources, runtime)
        self.runners = JobRunnerRegistry(resources, runtime, events, self.gpu_monitor, self._start_limits, self._halt)
        self.heartbeat = HeartbeatSender(resources, runtime, self.runners.runners_with_renewable_leases, send_heartbeat)
        self.storage = _create_storage_service(resources)
        self.departure = NodeShutdownCoordinator(
            resources, runtime, self.heartbeat, self.runners, self.storage, self._start_limits
        )
        self._maintenance = NodeMaintenance(
            resources=resources,
            runtime=runtime,
            events=events,
            node=self.node,
            gpu_monitor=self.gpu_monitor,
            self_check=self.self_check,
            start_limits=self._start_limits,
            runners=self.runners,
            heartbeat=self.heartbeat,
            departure=self.departure,
            logs=self.logs,
        )
        self._subscribe_to_events()
        if resources.store.projects is not None:
            resources.store.projects.protect_builds_in_use(
                self.runners.list_code_versions_in_use, self.runners.list_models_in_use
            )
            resources.store.projects.read_gpu_driver = self.gpu_monitor.describe_driver

    def _subscribe_to_events(self) -> None:
        self.events.checkpoint_saved.subscribe(self.departure.on_checkpoint_saved)
        self.events.gpus_freed.subscribe(self.runners.record_job_finished_on_gpus)
        self.events.program_failed.subscribe(self._maintenance.add_program_status_to_heartbeat)
        if isinstance(self.storage, SshHostStorage):
            self.events.files_registered.subscribe(self.storage.queue_files_for_gateway)

    # --- Lifecycle ---

    async def run(self) -> None:
        """Reattach to running jobs, join the cluster and run until `stop` is called.

        Raises AgentRefused if the cluster rejects this process. Jobs then keep running for one more lease.
        """
        self._started = True
        try:
            facts = await self.resources.run_in_disk_pool(self.node.measure_initial_facts)
            if self.resources.store.projects is not None:
                await self.resources.run_in_disk_pool(self.resources.store.projects.load_completed_builds)
            refusal, refusal_code = self.departure.find_scheduled_refusal()
            self.heartbeat.facts = replace(facts, not_ready=facts.not_ready or refusal)
            if refusal and not facts.not_ready:
                self.heartbeat.not_ready_code = refusal_code
            self.heartbeat.gpu_sharing = self.gpu_monitor.gpu_sharing
            if not await self._list_dirs_of_unreported_jobs():
                self._adopted.set()  # Without jobs, a stop need not wait for the check for clones.
            await run_until_first_done(guard_against_cloned_data_directory(self.resources), self._halt.wait())
            if self._halt.is_set():
                return
            await self.runners.reattach_to_jobs()
            self._adopted.set()
            await run_until_first_done(self._join_cluster_and_run_tasks(), self._halt.wait())
        except AgentRefused:
            self._is_refused = True
            if self.heartbeat.joined:
                await report_displacement(self.resources, self.heartbeat.incarnation, self.heartbeat.facts.hostname)
            raise
        finally:
            self._halt.set()
            await cancel_and_wait(*self.runners.tasks.values())
            if self.resources.store.projects is not None:
                await self.resources.store.projects.close()
            await self._close_resources_in_thread()
            if self.resources.owned_http_client is not None:
                await self.resources.owned_http_client.aclose()
            self._ended.set()

    async def _close_resources_in_thread(self) -> None:
        """Close the resources in a thread. A cancelled task uses a timeout, because it gets no second cancellation."""
        task = asyncio.current_task()
        with contextlib.suppress(TimeoutError):
            is_cancelled = task is not None and task.cancelling() > 0
            async with self._clock.timeout(CANCELLED_CLOSE_S) if is_cancelled else contextlib.nullcontext():
                await asyncio.to_thread(self._close_resources)

    def _close_resources(self) -> None:
        """Wait for the thread pools to finish, then close open files. Blocking."""
        self.heartbeat.close()
        if self._is_refused or self._replica.status().halted:
            # The cluster can no longer stop these jobs, or receive their results.
            for runner in self.runners.values():
                runner.limit_to_one_more_lease()
        self.resources.shut_down_thread_pools()
        self.gpus.close()
        self.resources.state_db.close()

    async def stop(self, *, stop_jobs: bool = False, leave: bool = False, within_s: float | None = None) -> bool:
        """Stop the agent and wait for it to finish. Return False if a handover was incomplete.

        By default, jobs keep running and the next agent reattaches to them. With `stop_jobs`, they are first stopped
        gracefully, and with `leave` the node then leaves the cluster. `within_s` requests a handover in that time.
        """
        self._start_limits.leaving = True
        self.runners.announce_node_stop()
        if not self._started:
            self._close_resources()
            return True
        if stop_jobs:
            # Also stop the jobs of an earlier agent. A new data directory has none, but its check may take minutes.
            if within_s is None or self.resources.state_db.list_job_records():
                await run_until_first_done(self._adopted.wait(), self._ended.wait())
            if within_s is None:
                steps = self.departure.stop_jobs(leave=leave)
            else:
                steps = self.departure.hand_over_work_and_leave(within_s)
            await run_until_first_done(steps, self._ended.wait())
        self._halt.set()
        await self._ended.wait()
        return within_s is None or self.departure.is_complete

    def status(self) -> AgentStats:
        phases = [runner.phase for runner in self.runners.values()]
        return AgentStats(
            incarnation=self.heartbeat.incarnation,
            joined=self.heartbeat.joined,
            index=self._index,
            preparing=phases.count(LocalJobPhase.PREPARING),
            running=phases.count(LocalJobPhase.RUNNING),
            stopping=phases.count(LocalJobPhase.STOPPING),
            waiting=phases.count(LocalJobPhase.WAITING),
            reporting=phases.count(LocalJobPhase.ENDED),
            started=self.runtime.started_jobs,
            restarted=self.runtime.restarted_jobs,
            completed=self.runtime.completed_jobs,
            failed=self.runtime.failed_jobs,
            last_pass_at_ms=self._last_pass_at_ms,
            not_ready=self.heartbeat.facts.not_ready,
        )

    async def _join_cluster_and_run_tasks(self) -> None:
        await self.heartbeat.join_cluster(self.runners.list_ended_fences())
        await self._kill_leftover_processes()
        self._start_limits.record_cluster_view_refresh()
        await run_until_first_done(
            self._run_self_check_and_reconcile_loop(),
            self.heartbeat.run(),
            self._maintenance.run(),
            self.storage.run(),
            self.departure.watch_for_preemption(),
            self._maintenance.record_training_losses(),
        )

    async def _kill_leftover_processes(self) -> None:
        """Kill processes left by earlier agents. Call this after joining, so that a rejected agent kills nothing."""
        active_dirs = await self._list_dirs_of_unreported_jobs()
        await self.resources.driver.claim_machine(self.heartbeat.incarnation, active_dirs)

    async def _list_dirs_of_unreported_jobs(self) -> list[Path]:
        """Return the directories of the recorded jobs of this boot whose results the cluster lacks."""
        records = await self.resources.run_in_disk_pool(self.resources.state_db.list_job_records)
        boot_id = self.resources.boot_id
        return [
            Path(record.folder) for record in records if not record.is_reported and record.process.boot_id == boot_id
        ]

    # --- Reconciliation ---

    async def _run_self_check_and_reconcile_loop(self) -> None:
        await self.self_check.run_first_check(self.heartbeat.facts)
        if refusal := self.self_check.not_ready_reason:
            self.heartbeat.update_facts(
                replace(self.heartbeat.facts, not_ready=self.heartbeat.facts.not_ready or refusal)
            )
        await run_until_first_done(self._run_reconcile_loop(), self.self_check.run())

    async def _run_reconcile_loop(self) -> None:
        requested = self.events.reconcile_requested
        while True:
            if requested.is_set():
                self._pass_timer.record_action()  # A job has ended, so its successor may follow at once.
            requested.clear()
            applied_index = self._replica.status().applied
            await self._reconcile_once()
            self._last_pass_at_ms = self._clock.wall_ms()
            await asyncio.sleep(min(self._pass_timer.compute_pause_s(self._pass_cpu_s, PAUSE_FACTOR), MAX_PAUSE_S))
            if not requested.is_set():
                await run_until_first_done(requested.wait(), self._wait_for_cluster_change(applied_index))

    async def _wait_for_cluster_change(self, applied_index: int) -> None:
        """Wait for at most one tick. `applied_index` is the index at which the last pass began."""
        try:
            if self._view_inputs is None:
                await self._replica.wait_for_index(applied_index + 1, self.options.tick_s)
            else:
                await self._replica.wait_for_state(partial(self._needs_pass, self._view_inputs), self.options.tick_s)
        except ReplicaError as error:
            log.info("event=follow_waits error=%s", error)
            await asyncio.sleep(self.options.tick_s)

    def _needs_pass(self, inputs: QueryInputs, state: State) -> bool:
        """A node without jobs leaves all other changes to its next tick, so that it ignores the jobs of other nodes."""
        has_jobs = bool(self.runners.assigned or state.index.live_jobs.get(self.resources.peer))
        return has_jobs and inputs.have_changed(state)

    @contextlib.contextmanager
    def _count_cpu_time_of_pass(self) -> Iterator[None]:
        start_s = time.thread_time()
        yield
        self._pass_cpu_s += time.thread_time() - start_s

    def _build_cluster_view(self, state: State) -> tuple[AgentClusterView, QueryInputs]:
        with self._count_cpu_time_of_pass():
            return self._input_recorder.run_query(partial(build_agent_cluster_view, peer=self.resources.peer), state)

    async def _reconcile_once(self) -> None:
        """Run one reconciliation pass: read the assignments, plan and perform actions, and log them in one line."""
        self._view_inputs, self._pass_cpu_s = None, 0.0
        try:
            (view, inputs), index = await self._replica.read_with_index(self._build_cluster_view)
        except ReplicaError as error:
            log.info("event=pass_skipped error=%s", error)
            return
        with self._count_cpu_time_of_pass():
            self._act_on_cluster_view(view, inputs, index)

    def _act_on_cluster_view(self, view: AgentClusterView, inputs: QueryInputs, index: int) -> None:
        is_stale = index < self._index
        if is_stale and not self._start_limits.describe_stale_cluster_view():
            return
        if view.incarnation is None or view.incarnation != self.heartbeat.incarnation:
            if view.incarnation is not None and view.incarnation > self.heartbeat.incarnation:
                newer_process = f"a newer process of {self.resources.peer} (incarnation {view.incarnation})"
                raise AgentRefused(f"{newer_process} has joined the cluster, so this process must stop")
            # Either the join is not yet applied locally, or the next heartbeat will detect that the node was removed.
            return
        if view.has_awaited_jobs:
            # The view is from the time of an outage, and lacks jobs that must not be killed.
            self._start_limits.record_cluster_view_refresh()
            return
        assigned = {(a.job.job, a.job.fence): a for a in view.assignments}
        if not is_stale:
            self._index = index
            self._view_inputs = inputs
            self._start_limits.record_cluster_view_refresh()
            if view.timing != self.runtime.timing:
                self.runtime.timing = view.timing
                self.heartbeat.reschedule_next_heartbeat()
            self.runners.assigned = frozenset(assigned)
            self.runners.remove_finished_runners(assigned.keys())
        actions = plan_job_actions(
            [a.job for a in view.assignments],
            [a.local_job_state() for a in self.runners.values()],
            self._clock.boot_s(),
            self._start_limits.compute_start_capacity(
                self.heartbeat.facts, self.gpu_monitor.unavailable_gpus, self.gpu_monitor.single_process_gpus, view
            ),
        )
        if is_stale:
            # A stale view must not start or stop jobs, but releasing new assignments is always safe.
            actions = [a for a in actions if a.kind is ActionKind.RELEASE and (a.job, a.fence) not in self.runners]
        if not actions:
            return
        self._pass_timer.record_action()
        try:
            self.resources.state_db.record_log_index(index)
        except StateDbError as error:
            # Running jobs continue, but no job starts without a record.
            log.error("event=pass_skipped error=%s", error)
            return
        for action in actions:
            self.runners.perform_action(action, assigned.get((action.job, action.fence)))
        logged_actions = [action for action in actions if action.kind is not ActionKind.FORGET]
        if logged_actions:
            log.info("event=pass index=%d did=%s", index, _summarize_actions(logged_actions))


def _create_storage_service(resources: NodeResources) -> StorageService | SshHostStorage:
    identity = resources.identity
    if identity.store_peer:
        return SshHostStorage(resources.store, resources.replica, identity.store_peer)
    return StorageService(resources.store, resources.replica, resources.clock, cluster_id=identity.cluster_id)


def _summarize_actions(actions: Sequence[JobAction]) -> str:
    """Summarize actions for the log, with at most 5 jobs per kind: `start=w1.1,w2.1 stop=w3.1(stop requested)`."""
    parts = []
    for kind in ActionKind:
        matching = [action for action in actions if action.kind is kind]
        if matching:
            labels = [
                action.job if kind is ActionKind.START else f"{action.job}({action.reason})" for action in matching[:5]
            ]
            suffix = f",+{len(matching) - 5}" if len(matching) > 5 else ""
            parts.append(f"{kind}={','.join(labels)}{suffix}")
    return " ".join(parts)
