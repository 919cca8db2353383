"""Vacates a machine: after a preemption notice, at a shutdown that stops the jobs, or in a handover.

A handover has a deadline, because the machine and its disk disappear afterwards. Its time is divided as follows:

    up to 50 %    jobs save their state and exit; the remaining jobs are then killed
    up to 85 %    results are reported, and files that only this node has are uploaded
    up to 95 %    the node leaves the cluster
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial

from executors.agent.artifacts.durable_copies import upload_to_durable_node
from executors.agent.artifacts.service import StorageService
from executors.agent.artifacts.ssh_host_storage import SshHostStorage
from executors.agent.concurrency import run_until_first_done
from executors.agent.heartbeat_sender import HeartbeatSender
from executors.agent.reconcile import JobStartLimiter
from executors.agent.resources import NodeResources
from executors.agent.runner.job_runners import JobRunnerRegistry
from executors.agent.runtime_state import AgentRuntimeState
from executors.storage.upload import UploadFailed
from statemachine.artifacts import last_copies
from statemachine.commands.peers import LeavePeer
from statemachine.replica import Halted, ReplicaError
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import STOPPING
from statemachine.types import NotReadyCode

log = logging.getLogger(__name__)

#: Timeout for the final check for a preemption notice during shutdown.
FINAL_NOTICE_TIMEOUT_S = 2.0
#: Time that a stopping node waits for the cluster to acknowledge that it accepts no new jobs, or that it has left.
ACK_TIMEOUT_S = 2.0
#: Time that a stopping node waits for an election, so that it can report the results of its stopped jobs.
LEADER_WAIT_S = 5.0
#: Time limit for copying artifacts to other nodes when the machine is being preempted.
EVACUATION_TIMEOUT_S = 30.0
#: The fractions of a handover's time by which its steps must be complete.
NOT_READY_BY, JOBS_BY, UPLOADS_BY, LEAVE_BY = 0.1, 0.5, 0.85, 0.95
RETRY_S = 0.2
#: The reasons for leaving that `nodes` and `work show` print.
HANDOVER_COMPLETE = "the node handed over its work"
HANDOVER_INCOMPLETE = "the node stopped before it had uploaded all results and files"


class NodeShutdownCoordinator:
    """Stops an agent's jobs and saves their files elsewhere. Use it only from the agent's event loop."""

    def __init__(
        self,
        resources: NodeResources,
        runtime: AgentRuntimeState,
        heartbeat: HeartbeatSender,
        runners: JobRunnerRegistry,
        storage: StorageService | SshHostStorage,
        limits: JobStartLimiter,
    ) -> None:
        self._resources = resources
        self._runtime = runtime
        self._heartbeat = heartbeat
        self._runners = runners
        self._storage = storage
        self._limits = limits
        self._saved_while_leaving = False
        self._is_handing_over = False
        self._is_notice_final = False
        #: Files that another node has accepted during the handover, even if the cluster state does not show it yet.
        self._uploaded: set[str] = set()
        #: Whether a handover has reported every job, uploaded every file and left the cluster.
        self.is_complete = False

    def find_departure_reason(self) -> tuple[str, NotReadyCode]:
        """Return why a shutdown or a preemption notice blocks new jobs. The text is empty if neither does."""
        if self._limits.leaving or self._is_handing_over:
            return STOPPING, NotReadyCode.STOPPING
        return self._runtime.preemption_notice, NotReadyCode.PREEMPTED

    def find_scheduled_refusal(self) -> tuple[str, NotReadyCode]:
        """Return why the time limit or the owner's schedule blocks new jobs. The text is empty if neither does."""
        options = self._resources.options
        has_time_limit = options.last_start_ms > 0
        if has_time_limit and self._resources.clock.wall_ms() >= options.last_start_ms:
            return f"{STOPPING} soon, because of its time limit", NotReadyCode.STOPPING
        return options.notice.find_reason_to_refuse_jobs(), NotReadyCode.OWNER_HOURS

    async def watch_for_preemption(self) -> None:
        """Poll for a preemption notice until cancelled. On notice, stop the jobs and copy artifacts to other nodes."""
        resources, notice = self._resources, self._resources.options.notice
        while notice.has_configured_notice_source:
            notice_text = await notice.poll()
            if self._is_notice_final:
                break
            if notice_text != self._runtime.preemption_notice:
                log.warning("event=notice detail=%s", notice_text or "the preemption notice was withdrawn")
                self._runtime.preemption_notice = notice_text
                # After a withdrawal, the maintenance loop updates `not_ready`, since other reasons may apply.
                if notice_text:
                    self._heartbeat.refuse_jobs(notice_text, NotReadyCode.PREEMPTED)
            if notice_text:
                self._runners.stop_all_jobs(notice_text)
                self._storage.replicate_now()
            await asyncio.sleep(resources.options.notice_every_s)
        await asyncio.Event().wait()

    def set_final_notice(self, notice: str) -> None:
        """Record that the machine is about to stop. A notice source that knows nothing of this cannot withdraw it."""
        self._runtime.preemption_notice = self._runtime.preemption_notice or notice
        self._is_notice_final = True

    async def is_being_preempted(self) -> bool:
        """Return whether the machine is being preempted. Poll again: some providers give notice only at shutdown."""
        resources = self._resources
        with contextlib.suppress(TimeoutError):
            async with self._resources.clock.timeout(FINAL_NOTICE_TIMEOUT_S):
                self._runtime.preemption_notice = (
                    await resources.options.notice.poll() or self._runtime.preemption_notice
                )
        return bool(self._runtime.preemption_notice)

    def on_checkpoint_saved(self) -> None:
        """Replicate a new checkpoint immediately during preemption. A shutdown replicates it after all jobs end."""
        self._saved_while_leaving |= self._limits.leaving
        if self._runtime.preemption_notice and not self._is_handing_over:
            self._storage.replicate_now()

    async def stop_jobs(self, *, leave: bool) -> None:
        """Stop the jobs with their full grace period. With `leave`, also leave unless a last copy is here."""
        resources, runners = self._resources, self._runners
        work_ids = {runner.job.work for runner in runners.values()}
        is_connected = await self._refuse_new_jobs(ACK_TIMEOUT_S)
        if not self._heartbeat.joined and not runners.tasks:
            return  # The node may be a clone, which must not act under its ID.
        runners.stop_all_jobs(self._runtime.preemption_notice or "the node is stopping")
        grace_s = max((runner.grace_s for runner in runners.values()), default=0.0)
        await run_until_first_done(
            self._wait_for_jobs_to_end(grace_s + resources.options.margin_s + 5.0),
            self._wait_until_reports_lack_a_leader(),
        )
        if self._runtime.preemption_notice or self._saved_while_leaving:
            await asyncio.gather(
                self._storage.replicate_now_and_wait(EVACUATION_TIMEOUT_S), self._upload_files_of_items(work_ids)
            )
        if leave and is_connected and not runners.tasks:
            with contextlib.suppress(TimeoutError, ReplicaError):
                async with self._resources.clock.timeout(ACK_TIMEOUT_S):
                    if not await self._list_files_only_on_this_node():
                        await self._leave_cluster("the node was stopped")

    async def hand_over_work_and_leave(self, within_s: float) -> None:
        """Stop the jobs, upload the files that only this node has, and leave the cluster, within `within_s` seconds."""
        runners, clock = self._runners, self._resources.clock
        if self._runtime.preemption_notice and self._resources.options.notice.left_s is not None:
            within_s = min(within_s, max(self._resources.options.notice.left_s, ACK_TIMEOUT_S))
        start_s = clock.monotonic_s()
        self._is_handing_over = True
        # Slurm signals every process of an allocation. With a notice, a job that dies from this is not at fault.
        self.set_final_notice(STOPPING)
        await self._refuse_new_jobs(min(ACK_TIMEOUT_S, within_s * NOT_READY_BY))
        runners.stop_all_jobs("the node is leaving the cluster")
        await self._wait_for_jobs_to_end(start_s + within_s * JOBS_BY - clock.monotonic_s())
        for runner in runners.values():
            if runner.is_alive:
                runner.kill()
        if not self._heartbeat.joined:
            self.is_complete = not runners.tasks
            return
        unfinished = ["some results or files were not uploaded", "the cluster did not confirm that the node left"]
        leave_reason = HANDOVER_INCOMPLETE
        with contextlib.suppress(TimeoutError):
            async with clock.timeout(start_s + within_s * UPLOADS_BY - clock.monotonic_s()):
                await self._upload_unreplicated_files()
                unfinished.pop(0)
                leave_reason = HANDOVER_COMPLETE
        # Leaving requeues the node's work items immediately, which is safe only if their processes have ended.
        if not any(runner.is_alive for runner in runners.values()):
            with contextlib.suppress(TimeoutError):
                async with clock.timeout(start_s + within_s * LEAVE_BY - clock.monotonic_s()):
                    await self._leave_cluster(leave_reason)
                    unfinished.pop()
        self.is_complete = not unfinished
        if unfinished:
            log.error("event=handover_incomplete detail=%s", "; ".join(unfinished))
        else:
            log.info("event=handed_over files=%d took_s=%.1f", len(self._uploaded), clock.monotonic_s() - start_s)

    async def _wait_for_jobs_to_end(self, within_s: float) -> None:
        if self._runners.tasks:
            with contextlib.suppress(TimeoutError):
                async with self._resources.clock.timeout(within_s):
                    await asyncio.wait(self._runners.tasks.values())

    async def _wait_until_reports_lack_a_leader(self) -> None:
        """Return once all programs have exited and no leader has been known for `LEADER_WAIT_S`.

        The next process of the node reports the results. A machine that is about to stop may have no next process.
        """
        clock = self._resources.clock
        deadline_s = clock.monotonic_s() + LEADER_WAIT_S
        while True:
            if self._resources.replica.status().leader_id is not None or self._runtime.preemption_notice:
                deadline_s = clock.monotonic_s() + LEADER_WAIT_S
            has_live_program = any(runner.is_alive for runner in self._runners.values())
            if not has_live_program and clock.monotonic_s() >= deadline_s:
                return
            await asyncio.sleep(RETRY_S)

    async def _refuse_new_jobs(self, within_s: float) -> bool:
        """Report the node as not ready, so that requeued items do not return. Return whether the cluster confirmed."""
        self._heartbeat.refuse_jobs(STOPPING, NotReadyCode.STOPPING)
        with contextlib.suppress(TimeoutError):
            async with self._resources.clock.timeout(within_s):
                await self._heartbeat.wait_until_node_facts_acknowledged()
                return True
        return False

    async def _list_files_only_on_this_node(self) -> list[Artifact]:
        """Return the files that only this node has, the most valuable and newest first. Raises ReplicaError."""
        query = partial(last_copies.last_copies_on_node, node=self._resources.peer)
        # A lagging replica may not list the checkpoint that this node has just registered.
        rows = await self._resources.replica.read_linearizable(query)
        pending = (row for row in rows if row.digest not in self._uploaded)
        return sorted(pending, key=lambda row: (last_copies.replication_priority_of_kind(row.kind), -row.created_at_ms))

    async def _upload_files_of_items(self, work_ids: set[str]) -> None:
        """Upload the files that stopped items need and that replication leaves here, because this is a storage node."""
        if not work_ids:
            return
        query = partial(last_copies.list_files_stranded_on_storage_node, node=self._resources.peer, work_ids=work_ids)
        with contextlib.suppress(TimeoutError, ReplicaError):
            async with self._resources.clock.timeout(EVACUATION_TIMEOUT_S):
                for row in await self._resources.replica.read_linearizable(query):
                    await self._try_upload_file(row)

    async def _upload_unreplicated_files(self) -> None:
        """Upload files until every job is reported and no file exists only on this node."""
        while True:
            are_files_reported = not self._runners.tasks and self._storage.has_reported_initial_files
            try:
                rows = await self._list_files_only_on_this_node()
            except ReplicaError as error:
                log.info("event=handover_waits error=%s", error)
            else:
                results = [await self._try_upload_file(row) for row in rows]
                if are_files_reported and all(results):
                    return
            await asyncio.sleep(RETRY_S)

    async def _try_upload_file(self, row: Artifact) -> bool:
        try:
            await upload_to_durable_node(self._resources.store, self._resources.replica, row.digest)
        except (UploadFailed, ReplicaError, OSError) as error:
            log.info("event=handover_waits digest=%s error=%s", row.digest, error)
            return False
        self._uploaded.add(row.digest)
        return True

    async def _leave_cluster(self, reason: str) -> None:
        """Leave the cluster, retrying until it responds."""
        self._heartbeat.is_leaving = True
        while True:
            try:
                await self._resources.replica.propose(
                    [LeavePeer(self._resources.peer, self._heartbeat.incarnation, reason)]
                )
            except Halted:
                return  # Leaving ends the node's token, so the replica can be disconnected before the response arrives.
            except ReplicaError as error:
                log.info("event=handover_waits error=%s", error)
                await asyncio.sleep(RETRY_S)
            else:
                return
