"""Joins the cluster, sends heartbeats with job progress and node facts, and renews the leases of running jobs.

The agent measures a lease from the time at which the acknowledged heartbeat was *sent*. The cluster measures it from
the later time at which the heartbeat was applied. A job that must not overlap another therefore always stops before
the cluster reassigns its work item to another node.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Any

from msgspec.structs import replace

from executors.agent.clones import AgentRefused as AgentRefused
from executors.agent.clones import choose_incarnation, wait_until_node_id_is_free
from executors.agent.resources import NodeResources
from executors.agent.runner.job_runner import JobRunner
from executors.agent.runtime_state import AgentRuntimeState
from executors.agent.time_limit import compute_remaining_ms
from executors.backoff import Backoff
from executors.threads import run_in_thread_pool
from statemachine.commands.peers import MAX_ENDED_JOBS, JoinEphemeralPeer, JoinPeer, RecordHeartbeats
from statemachine.errors import Code, Done, Refused
from statemachine.feature_levels import RESULTS_AFTER_REBOOT
from statemachine.replica import ReplicaError
from statemachine.types import Beat, GpuSharing, JobProgress, MachineLoad, NotReadyCode, PeerFacts

log = logging.getLogger(__name__)

#: Sends a heartbeat and returns the log index at which it was applied. Raises ReplicaError. Raises Refused if the node
#: is unknown or a newer process has taken its name, in which case the agent joins again.
SendHeartbeat = Callable[[Beat], Awaitable[int]]

#: Maximum number of jobs whose progress one heartbeat can carry. The heartbeat command imposes this limit.
MAX_PROGRESS_PER_HEARTBEAT = 256
#: A heartbeat is due after this fraction of its interval, because timers never fire early but often fire late.
DUE_FRACTION = 0.9
#: The heartbeat fields that decide where jobs can run. A change triggers an early heartbeat.
SCHEDULING_FIELDS = frozenset({"facts", "programs", "gpu_sharing"})


class HeartbeatSender:
    """Maintains one node's cluster membership. `renewable` returns the jobs whose leases a heartbeat extends."""

    def __init__(
        self,
        resources: NodeResources,
        runtime: AgentRuntimeState,
        renewable: Callable[[], list[JobRunner]],
        send: SendHeartbeat,
    ) -> None:
        self.incarnation = 0
        self.joined = False
        #: Once set, a refused heartbeat no longer makes the node join again.
        self.is_leaving = False
        self.facts = PeerFacts()
        #: The code for `facts.not_ready`.
        self.not_ready_code = NotReadyCode.OTHER
        self._resources = resources
        self._runtime = runtime
        self._renewable = renewable
        self._send = send
        #: CPU and RAM load, or None until measured.
        self.load: MachineLoad | None = None
        #: None until measured, and while the cluster's feature level cannot record the value.
        self.disk_percent: int | None = None
        #: Status of templates and code versions on this node.
        self.programs: dict[str, str] = {}
        #: GPUs that running jobs leave idle.
        self.idle_gpus: tuple[str, ...] = ()
        #: GPUs that drive a desktop or are in exclusive compute mode.
        self.gpu_sharing: dict[str, GpuSharing] = {}
        #: The libraries of the built-in programs that this machine lacks.
        self.missing_libraries: tuple[str, ...] = ()
        #: The acknowledged value of each heartbeat field. A changed value is sent with the next heartbeat.
        self._acknowledged: dict[str, Any] = {}
        self._wakeup = asyncio.Event()
        #: Notified after each acknowledged heartbeat.
        self._sent = asyncio.Condition()
        #: A dedicated thread, so that lease renewal never waits for large files to be hashed.
        self._thread = ThreadPoolExecutor(1, "agent-beat")

    def close(self) -> None:
        """Wait for the heartbeat thread to finish its work, then shut it down. Blocking."""
        self._thread.shutdown()

    def update_facts(self, facts: PeerFacts, programs: dict[str, str] | None = None) -> None:
        """Update the node facts, and trigger an early heartbeat if they have changed."""
        self.facts = facts
        if programs is not None:
            self.programs = programs
        if self.joined and not SCHEDULING_FIELDS.isdisjoint(self._collect_changed_fields()):
            self._wakeup.set()

    def refuse_jobs(self, reason: str, code: NotReadyCode) -> None:
        """Report at once that the node accepts no jobs."""
        self.not_ready_code = code
        self.update_facts(replace(self.facts, not_ready=reason))

    def _collect_changed_fields(self) -> dict[str, Any]:
        """Return the heartbeat fields whose current value the cluster has not acknowledged."""
        fields: dict[str, Any] = {
            "facts": self.facts,
            "load": self.load,
            "disk_percent": self.disk_percent,
            "programs": self.programs,
            "idle_gpus": self.idle_gpus,
            "gpu_sharing": self.gpu_sharing,
            "missing_libraries": self.missing_libraries,
        }
        changed_fields = {name: value for name, value in fields.items() if value != self._acknowledged.get(name)}
        if "facts" in changed_fields:
            changed_fields["not_ready_code"] = self.not_ready_code
        return changed_fields

    def reschedule_next_heartbeat(self) -> None:
        """Interrupt the current sleep, which was computed from a heartbeat interval that no longer applies."""
        self._wakeup.set()

    async def wait_until_node_facts_acknowledged(self) -> None:
        """Wait until the cluster has acknowledged the current node facts."""
        async with self._sent:
            await self._sent.wait_for(lambda: self.facts == self._acknowledged.get("facts"))

    async def join_cluster(self, ended_fences: Sequence[int] = ()) -> None:
        """Register this process with the cluster. Raises AgentRefused if another process uses its node name.

        The jobs of `ended_fences` survive a reboot.
        """
        resources, clock = self._resources, self._resources.clock
        join_command = JoinEphemeralPeer if resources.options.ephemeral else JoinPeer
        for pause_s in Backoff(0.1, 5.0).retry_delays():
            try:
                if not self.joined:
                    self.incarnation = await choose_incarnation(resources)
                keeps_results = bool(ended_fences) and await resources.replica.read(
                    lambda state: state.cluster.supports(RESULTS_AFTER_REBOOT)
                )
            except ReplicaError as error:
                log.info("event=join_waits peer=%s retry_s=%.1f error=%s", resources.peer, pause_s, error)
                await asyncio.sleep(pause_s)
                continue
            sent_s, facts, gpu_sharing = clock.boot_s(), self.facts, self.gpu_sharing
            command = join_command(
                resources.peer,
                self.incarnation,
                resources.boot_id,
                resources.identity.role,
                resources.identity.address,
                facts,
                clock.wall_ms(),
                tuple(ended_fences[:MAX_ENDED_JOBS]) if keeps_results else (),
            )
            # The heartbeat is in the same log entry, so that the scheduler never sees a GPU without its compute mode.
            beat = Beat(
                resources.peer,
                self.incarnation,
                gpu_sharing=gpu_sharing,
                not_ready_code=self.not_ready_code,
                remaining_ms=await compute_remaining_ms(resources),
            )
            try:
                result, _ = await resources.replica.propose([command, RecordHeartbeats((beat,))])
            except ReplicaError as error:
                log.info("event=join_waits peer=%s retry_s=%.1f error=%s", resources.peer, pause_s, error)
            else:
                if isinstance(result, Done):
                    self.joined = True
                    self._acknowledged = {
                        "facts": facts,
                        "gpu_sharing": gpu_sharing,
                        "programs": {},
                        "idle_gpus": (),
                        "missing_libraries": (),
                    }
                    self._runtime.last_heartbeat_s = sent_s
                    log.info("event=joined peer=%s incarnation=%d", resources.peer, self.incarnation)
                    return
                if result.code == Code.CONFLICT:
                    # After a reboot or a move, the previous process still counts as alive for a while.
                    await wait_until_node_id_is_free(resources)
                elif result.code == Code.LIMIT:
                    log.warning("event=join_refused peer=%s detail=%s", resources.peer, result.detail)
                else:
                    raise AgentRefused(result.detail)
            await asyncio.sleep(pause_s)

    async def run(self) -> None:
        """Send heartbeats periodically, and early if job progress or node facts change. Raises AgentRefused."""
        resources, retry_s = self._resources, 0.0
        woken_s = self._runtime.last_heartbeat_s
        while True:
            interval_s = self._runtime.timing.heartbeat_ms / 1000
            next_s = woken_s + (retry_s or min(interval_s, resources.options.progress_every_s))
            await self._sleep_until(next_s)
            if not resources.driver.is_reachable():
                woken_s, retry_s = resources.clock.boot_s(), 1.0
                continue  # The SSH host is unreachable, so do not report it as alive.
            progress_runners = await run_in_thread_pool(
                self._thread, self._find_runners_with_progress_to_send, self._renewable()
            )
            woken_s = resources.clock.boot_s()
            has_changes = bool(progress_runners or self._collect_changed_fields())
            if not has_changes and not retry_s and woken_s - self._runtime.last_heartbeat_s < interval_s * DUE_FRACTION:
                continue
            is_acknowledged = await self._send_heartbeat_once(progress_runners, woken_s)
            retry_s = 0.0 if is_acknowledged else min(interval_s / 4, 2.0)

    async def _sleep_until(self, at_s: float) -> None:
        self._wakeup.clear()
        try:
            async with asyncio.timeout(max(at_s - self._resources.clock.boot_s(), 0.0)):
                await self._wakeup.wait()
        except TimeoutError:
            return

    async def _send_heartbeat_once(self, reported: list[JobRunner], sent_s: float) -> bool:
        """Send one heartbeat. If it is acknowledged, extend the job leases and return True."""
        resources = self._resources
        changed_fields = self._collect_changed_fields()
        progress = tuple(_build_job_progress(runner) for runner in reported)
        beat = Beat(
            resources.peer,
            self.incarnation,
            progress=progress,
            remaining_ms=await compute_remaining_ms(resources),
            **changed_fields,
        )
        try:
            async with resources.clock.timeout(resources.options.request_timeout_s):
                await self._send(beat)
        except Refused as error:
            if self.is_leaving:
                return False
            log.warning("event=heartbeat_refused peer=%s error=%s", resources.peer, error)
            await self.join_cluster()
        except (ReplicaError, TimeoutError) as error:
            log.info("event=heartbeat_unanswered peer=%s error=%s", resources.peer, error)
            for runner in reported:
                runner.progress.sent_s = 0.0
            return False
        else:
            if sent_s - self._runtime.last_heartbeat_s > self._runtime.timing.suspect_after_ms / 1000:
                # Transfers have failed throughout the outage, and jobs would wait up to a minute for their next try.
                resources.store.transfers.clear_retry_delays()
            self._runtime.last_heartbeat_s = sent_s
            self._acknowledged |= changed_fields
            async with self._sent:
                self._sent.notify_all()
        await run_in_thread_pool(self._thread, self._renew_leases, self._renewable())
        return True

    def _find_runners_with_progress_to_send(self, runners: list[JobRunner]) -> list[JobRunner]:
        """Read the progress files of `runners`, and return the runners whose new progress is due to be sent."""
        now_s, every_s = self._resources.clock.boot_s(), self._resources.options.progress_every_s * DUE_FRACTION
        due_runners = (runner for runner in runners if runner.progress.read_progress_if_report_due(now_s, every_s))
        return list(islice(due_runners, MAX_PROGRESS_PER_HEARTBEAT))

    def _renew_leases(self, runners: list[JobRunner]) -> None:
        for runner in runners:
            if not runner.stop_requests.disowned:
                runner.renew_lease()


def _build_job_progress(runner: JobRunner) -> JobProgress:
    totals = runner.progress.totals
    if totals is None:
        return JobProgress(*runner.key, {}, {})
    return JobProgress(*runner.key, totals.counts, totals.total)
