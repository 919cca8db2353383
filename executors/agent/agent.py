"""The agent of one node: makes this machine look like the committed jobs.

    scan GPUs -> adopt running jobs -> join -> claim the machine, then at the same time:

    follow       wake the pass when a new log index is applied
    pass         read the assignments, plan, act            (woken, or each tick)
    heartbeat    progress and facts; leases follow the acknowledged heartbeats
    node         facts of the machine: disk, GPUs; old directories
    self-check   a test job; the first pass waits for its result
    storage      copies of files
    losses       what trainings report

A pass acts only on a view that shows this process's own incarnation, and never on an older index than one acted on
before, also across restarts. Doing nothing is always safe: each job has a shim that ends it when its lease is over.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import httpx
from msgspec.structs import replace

from executors.agent.artifacts.replication import GatewayStorage
from executors.agent.artifacts.service import StorageService
from executors.agent.clones import check_data_directory
from executors.agent.context import AgentContext, AgentOptions
from executors.agent.heartbeat_sender import AgentRefused, Heartbeat, SendHeartbeat
from executors.agent.node_facts import NodeFacts
from executors.agent.node_programs import TOLD_LEVEL, NodePrograms
from executors.agent.project_builds import ProjectBuilds
from executors.agent.reconcile import Action, ActionKind, Phase, StartLimits, plan, view_of
from executors.agent.runner.job_runners import JobRunners
from executors.agent.runner.steps.losses import keep_losses
from executors.agent.self_check import SelfCheck
from executors.agent.state_db import StateDb, StateDbError
from executors.drivers.base import Driver
from executors.drivers.local import LocalDriver
from executors.jobs import secrets_file
from executors.jobs.logs import Logs
from executors.machine import host
from executors.machine.gpu.grant import GrantedGpus
from executors.machine.gpu.idle import IdleGpus
from executors.machine.gpu.nvml import NvmlScanner, Scanner, TimeLimitedScanner
from executors.machine.host import Clock
from executors.storage.fetch import ObjectStore, Transfers
from executors.storage.limits import RateLimiter
from executors.storage.ownership import StoreOwnership
from executors.storage.store import BlobStore
from executors.tracking import recorder
from statemachine.replica import Replica, ReplicaError

log = logging.getLogger(__name__)


#: pauses between passes are this many times as long as a pass, so that passes take a tenth of the loop's time
PAUSE_FACTOR = 9
#: the shortest pause between two passes: on a busy cluster every log entry wakes them
MIN_PAUSE_S = 0.02
#: how long a node that shuts down waits for its provider to say whether the machine goes
LAST_NOTICE_S = 2.0
#: how long a node that stops its jobs waits until the cluster knows that it takes no more
TOLD_S = 2.0
#: how often the losses of trainings are read, and how often an old file of them is checked
LOSSES_EVERY_S, MEND_EVERY_S = 3.0, 60.0
LEAVING = "its process is stopping"
#: how long a node on a machine that goes sends files to other nodes
SEND_AWAY_S = 30.0
#: How long a cancelled agent waits for its disk threads, which never end if the disk hangs.
CANCELLED_CLOSE_S = 5.0


@dataclass(frozen=True, slots=True)
class AgentFigures:
    """Counts and state of an agent, for status pages and metrics."""

    incarnation: int
    joined: bool
    #: the applied index of the last pass
    index: int
    preparing: int
    running: int
    stopping: int
    #: jobs whose programs start again in a while
    waiting: int
    reporting: int
    started: int
    restarted: int
    completed: int
    failed: int
    #: wall time; 0 before the first one
    last_pass_at_ms: int
    not_ready: str


class Agent:
    """Runs the jobs of one peer, from `run` to `stop`. Use it only in the event loop that calls `run`."""

    def __init__(
        self,
        replica: Replica,
        send_heartbeat: SendHeartbeat,
        *,
        peer: str,
        address: str,
        role: str,
        data_dir: Path,
        clock: Clock | None = None,
        cluster_id: str = "",
        blobs: BlobStore | None = None,
        http: httpx.AsyncClient | None = None,
        gpus: Scanner | None = None,
        boot_id: str = "",
        driver: Driver | None = None,
        store_peer: str = "",
        object_store: ObjectStore | None = None,
        options: AgentOptions | None = None,
    ) -> None:
        """`blobs` is shared with whoever serves GET /artifacts/DIGEST; `http` carries the node's credentials.
        Jobs run on this machine unless a `driver` says where else. `store_peer` is the peer whose store `blobs` is,
        when that is another one. `object_store` is an object store that the node has access to.

        Raises StateDbError and OSError.
        """
        self.options = options or AgentOptions()
        self.gpus: Scanner = TimeLimitedScanner(gpus or GrantedGpus(NvmlScanner(), self.options.gpu_grant))
        self._idle_gpus = IdleGpus()
        self.logs = Logs(data_dir)
        self._replica = replica
        self._clock = clock or host.HostClock()
        self._own_http = http is None
        self._http = http or httpx.AsyncClient(timeout=httpx.Timeout(30.0, connect=5.0), trust_env=False)
        blobs = blobs or BlobStore(data_dir / "artifacts")
        disk, starts = ThreadPoolExecutor(4, "agent-disk"), ThreadPoolExecutor(2, "agent-starts")
        state_db = StateDb(data_dir / "ledger.sqlite")
        if cluster_id:
            if not store_peer:
                # `belong_to` overwrites the only record of which cluster an earlier release stored its files for.
                StoreOwnership(blobs).inherit(state_db.cluster_id, cluster_id)
            state_db.belong_to(cluster_id)
        (data_dir / "jobs").mkdir(parents=True, exist_ok=True)
        self.context = AgentContext(
            peer=peer,
            options=self.options,
            replica=replica,
            clock=self._clock,
            state_db=state_db,
            blobs=blobs,
            disk=disk,
            starts=starts,
            data_dir=data_dir,
            driver=driver or LocalDriver(data_dir, disk, starts, boot_id),
            wake=lambda: self._wake.set(),
            transfers=Transfers(
                blobs,
                self._http,
                peer,
                RateLimiter(self.options.transfer_bytes_per_s),
                object_store=object_store,
                timeouts=self.options.patience,
            ),
            saved=lambda: self._saved(),
            freed=lambda gpus: self.runners.freed(gpus),
            programs=NodePrograms(lambda: self.heartbeat.tell(self.heartbeat.facts, self._programs())),
            cpus=host.cores_for_jobs(self.options.reserve_cpus),
        )
        if driver is None:
            self.context.projects = ProjectBuilds(
                data_dir / "projects",
                lambda: self.runners.versions(),
                disk=self.context.disk,
                clock=self.context.clock,
                boot_id=self.context.boot_id,
                disk_floor=self.options.disk_floor,
            )
        self._lent_pool = self.context.blobs.pool is None
        if self._lent_pool:
            self.context.blobs.pool = disk
        self._wake = asyncio.Event()
        self._halt = asyncio.Event()
        self._adopted = asyncio.Event()
        self._ended = asyncio.Event()
        self._started = False
        self._saved_while_leaving = False
        self._index = state_db.index
        self._last_pass_at_ms = 0
        self._start_limits = StartLimits(self.context)
        self.node = NodeFacts(self.context, self.gpus, lambda: self.runners.held_gpus())
        self.self_check = SelfCheck(self.context)
        self.runners = JobRunners(self.context, self.node, self._start_limits, self._halt)
        self.heartbeat = Heartbeat(self.context, address, role, self.runners.renewable, send_heartbeat)
        self.storage: StorageService | GatewayStorage = StorageService(self.context, cluster_id=cluster_id)
        if store_peer:
            self.storage = GatewayStorage(self.context, store_peer)
            self.context.made = self.storage.made

    # --- the life of the agent --------------------------------------------------------------------

    async def run(self) -> None:
        """Adopt jobs, join and run until `stop`. Raises AgentRefused; jobs go on under their shims then."""
        self._started = True
        try:
            facts = await self.context.on_disk(self.node.first_facts)
            if self.context.projects is not None:
                await self.context.on_disk(self.context.projects.find)
            self.heartbeat.facts = replace(facts, not_ready=facts.not_ready or self.options.notice.refusal())
            self.heartbeat.incarnation = self.context.state_db.next_incarnation(self._clock.wall_ms())
            await _first(check_data_directory(self.context), self._halt.wait())
            if self._halt.is_set():
                return
            await self.runners.adopt()
            self._adopted.set()
            await _first(self._serve(), self._halt.wait())
        finally:
            self._halt.set()
            tasks = list(self.runners.tasks.values())
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if self.context.projects is not None:
                await self.context.projects.close()
            await self._close_in_thread()
            if self._own_http:
                await self._http.aclose()
            self._ended.set()

    async def _close_in_thread(self) -> None:
        """Wait for `_close`, but not indefinitely after a cancellation: no second one would end the wait."""
        task = asyncio.current_task()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CANCELLED_CLOSE_S if task and task.cancelling() else None):
                await asyncio.to_thread(self._close)

    def _close(self) -> None:
        """Close threads and files when their work is done; blocks."""
        if self._lent_pool:
            self.context.blobs.pool = None  # the store may outlive its agent
        self.heartbeat.close()
        self.context.starts.shutdown()
        self.context.disk.shutdown()
        self.gpus.close()
        self.context.state_db.close()

    async def stop(self, *, stop_jobs: bool = False) -> None:
        """Return when the agent has ended. Jobs go on and are adopted later, or are stopped with their grace first."""
        self._start_limits.leaving = True
        if not self._started:
            self._close()
            return
        if stop_jobs:
            await _first(self._adopted.wait(), self._ended.wait())  # jobs of an earlier process are stopped as well
            # Else the items that come back would be placed here again.
            self.heartbeat.tell(replace(self.heartbeat.facts, not_ready=LEAVING))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TOLD_S):
                    await _first(self.heartbeat.told(), self._ended.wait())
            self.runners.stop_all("the node is stopping")
            longest = (
                max((runner.grace_s for runner in self.runners.values()), default=0.0) + self.options.margin_s + 5.0
            )
            if self.runners.tasks:
                await asyncio.wait(self.runners.tasks.values(), timeout=longest)
            if self.context.notice or self._saved_while_leaving:
                await _first(self.storage.replicate_within(SEND_AWAY_S), self._ended.wait())
        self._halt.set()
        await self._ended.wait()

    def status(self) -> AgentFigures:
        phases = [a.phase for a in self.runners.values()]
        return AgentFigures(
            incarnation=self.heartbeat.incarnation,
            joined=self.heartbeat.joined,
            index=self._index,
            preparing=phases.count(Phase.PREPARING),
            running=phases.count(Phase.RUNNING),
            stopping=phases.count(Phase.STOPPING),
            waiting=phases.count(Phase.WAITING),
            reporting=phases.count(Phase.ENDED),
            started=self.context.started,
            restarted=self.context.restarted,
            completed=self.context.completed,
            failed=self.context.failed,
            last_pass_at_ms=self._last_pass_at_ms,
            not_ready=self.heartbeat.facts.not_ready,
        )

    async def _serve(self) -> None:
        await self.heartbeat.join()
        await self._claim()
        self._start_limits.seen()
        await _first(
            self._follow(),
            self._check_and_reconcile(),
            self.heartbeat.run(),
            self._maintain(),
            self.storage.run(),
            self._watch_notice(),
            self._keep_losses(),
        )

    async def _claim(self) -> None:
        """End what older agents left on the machine. After joining: a refused process must end nothing."""
        entries = await self.context.on_disk(self.context.state_db.entries)
        boot_id = self.context.boot_id
        held = [Path(e.folder) for e in entries if not e.reported and e.process.boot_id == boot_id]
        await self.context.driver.claim(self.heartbeat.incarnation, held)

    # --- the pass ---------------------------------------------------------------------------------

    async def _follow(self) -> None:
        index = 0
        while True:
            try:
                reached = await self._replica.wait_for(index + 1, self.options.tick_s)
            except ReplicaError as error:
                log.info("event=follow_waits error=%s", error)
                await asyncio.sleep(self.options.tick_s)
                continue
            if reached > index:
                index = reached
                self._wake.set()

    async def _check_and_reconcile(self) -> None:
        await self.self_check.first(self.heartbeat.facts)
        if refusal := self.self_check.refusal:
            self.heartbeat.tell(replace(self.heartbeat.facts, not_ready=self.heartbeat.facts.not_ready or refusal))
        await _first(self._reconcile(), self.self_check.run())

    async def _reconcile(self) -> None:
        while True:
            began = self._clock.boot_s()
            self._wake.clear()
            await self._pass()
            took = self._clock.boot_s() - began
            self._last_pass_at_ms = self._clock.wall_ms()
            await asyncio.sleep(max(MIN_PAUSE_S, took * PAUSE_FACTOR))
            try:
                async with asyncio.timeout(self.options.tick_s):
                    await self._wake.wait()
            except TimeoutError:
                continue

    async def _pass(self) -> None:
        """Read the assignments, plan, and act; writes one log line when there was something to do."""
        try:
            seen = await self._replica.read(partial(view_of, peer=self.context.peer))
        except ReplicaError as error:
            log.info("event=pass_skipped error=%s", error)
            return
        view, index = seen.value, seen.index
        old = index < self._index
        if old and not self._start_limits.view_problem():
            return
        if view.incarnation is None or view.incarnation != self.heartbeat.incarnation:
            if view.incarnation is not None and view.incarnation > self.heartbeat.incarnation:
                newer = f"a newer process of {self.context.peer} (incarnation {view.incarnation})"
                raise AgentRefused(f"{newer} has joined; this one must stop")
            return  # our own join is not applied here yet, or the next heartbeat learns that the peer was removed
        assigned = {(a.job.job, a.job.fence): a for a in view.assignments}
        if not old:
            self._index = index
            self._start_limits.seen()
            if view.timing != self.context.timing:
                self.context.timing = view.timing
                self.heartbeat.reschedule()
            self.runners.assigned = frozenset(assigned)
            self.runners.forget_settled(assigned.keys())
        actions = plan(
            [a.job for a in view.assignments],
            [a.local_job() for a in self.runners.values()],
            self._clock.boot_s(),
            self._start_limits.capacity(self.heartbeat.facts, self.node.unsettled, view),
        )
        if old:
            # On an old view nothing is started or ended, but new assignments can always be handed back.
            actions = [a for a in actions if a.kind is ActionKind.RELEASE and (a.job, a.fence) not in self.runners]
        if not actions:
            return
        try:
            self.context.state_db.acted_on(index)
        except StateDbError as error:
            log.error("event=pass_skipped error=%s", error)  # jobs go on; nothing new is started unrecorded
            return
        for action in actions:
            self.runners.perform(action, assigned.get((action.job, action.fence)))
        logged = [action for action in actions if action.kind is not ActionKind.FORGET]
        if logged:
            log.info("event=pass index=%d did=%s", index, _summary(logged))

    # --- when the provider or the owner takes the machine away -------------------------------------------------------

    async def _watch_notice(self) -> None:
        """When the machine is taken away, refuse new jobs, stop those that run and send files to other nodes.

        Stopped jobs leave a partial result or a checkpoint, as after any other stop.
        """
        notice = self.options.notice
        while notice.watches:
            text = await notice.poll()
            if text != self.context.notice:
                log.warning("event=notice detail=%s", text or "it was withdrawn")
                self.context.notice = text
                if text:  # `_maintain` knows what else speaks against new jobs when a notice is withdrawn
                    self.heartbeat.tell(replace(self.heartbeat.facts, not_ready=text))
            if text:
                self.runners.stop_all(text)
                self.storage.replicate_now()
            await asyncio.sleep(self.options.notice_every_s)
        await self._halt.wait()

    async def is_taken_away(self) -> bool:
        """Whether the provider takes the machine away. Asks again, since some say so only as they shut it down."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LAST_NOTICE_S):
                self.context.notice = await self.options.notice.poll() or self.context.notice
        return bool(self.context.notice)

    def _saved(self) -> None:
        """A checkpoint was registered. On a machine that goes it is copied at once, else before the agent stops."""
        self._saved_while_leaving |= self._start_limits.leaving
        if self.context.notice:
            self.storage.replicate_now()

    # --- maintenance -----------------------------------------------------------------------------------

    async def _maintain(self) -> None:
        while True:
            await asyncio.sleep(self.options.upkeep_every_s)
            facts = await self.node.facts()
            self.heartbeat.load = self.node.load
            self._check_idle_gpus()
            secrets = await self.context.on_disk(secrets_file.complaint, self.options.program_env_file)
            leaving = LEAVING if self._start_limits.leaving else ""
            refusal = (
                leaving or self.context.notice or facts.not_ready or self.options.notice.refusal() or secrets[:256]
            )
            told = replace(facts, not_ready=refusal or self.self_check.refusal or self._start_limits.view_problem())
            if (state := self._replica.live_state()) is not None:
                self.context.programs.retry_fetches(state)
                await self.context.on_disk(self.context.programs.look, state.templates())
            self.heartbeat.tell(told, self._programs())
            held = [(a.job.work, a.folder.path) for a in self.runners.values()]
            await self.node.sweep(self.logs, held)
            self._wake.set()

    def _check_idle_gpus(self) -> None:
        running = {runner.job.job: runner.job.gpus for runner in self.runners.values() if runner.phase is Phase.RUNNING}
        limit_s = self.context.timing.gpu_idle_ms / 1000
        self._idle_gpus.update(self.node.telemetry, running, self._clock.boot_s(), limit_s)
        if self.context.feature_level >= 4:  # earlier releases cannot read the report
            self.heartbeat.idle_gpus = self._idle_gpus.overdue

    async def _keep_losses(self) -> None:
        """Keep the losses of trainings that run, and mend old files of them one after another."""
        context, mended_s = self.context, self._clock.boot_s()
        mending = recorder.mending(context.data_dir / recorder.FOLDER, self._clock.wall_ms)
        while True:
            await asyncio.sleep(LOSSES_EVERY_S)
            for runner in [runner for runner in self.runners.values() if runner.is_alive]:
                await keep_losses(runner)
            if self._clock.boot_s() - mended_s >= MEND_EVERY_S:
                mended_s = self._clock.boot_s()
                await context.on_disk(next, mending)

    def _programs(self) -> dict[str, str]:
        """What the cluster should know of programs here; releases below that level could not read it."""
        context = self.context
        if context.feature_level < TOLD_LEVEL:
            return {}
        ready = context.projects.ready if context.projects is not None else ()
        return context.programs.told(self._clock.boot_s()) | dict.fromkeys(sorted(ready), "")


async def _first(*steps: Coroutine[Any, Any, object]) -> None:
    """Run coroutines together until the first ends, raise its error if it failed, and cancel the others."""
    tasks = [asyncio.create_task(step) for step in steps]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _summary(actions: Sequence[Action]) -> str:
    """What a pass did, shortened when that is much: `start=w1.1,w2.1 stop=w3.1(told to stop)`."""
    parts = []
    for kind in ActionKind:
        some = [a for a in actions if a.kind is kind]
        if some:
            shown = [a.job if kind is ActionKind.START else f"{a.job}({a.reason})" for a in some[:5]]
            more = f",+{len(some) - 5}" if len(some) > 5 else ""
            parts.append(f"{kind}={','.join(shown)}{more}")
    return " ".join(parts)
