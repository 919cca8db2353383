"""Joins the cluster, sends heartbeats with progress and facts, and renews the leases of running jobs.

The agent counts a lease from when the acknowledged heartbeat was *sent*, the cluster from when it was applied, which is
later. So a program always ends here before the cluster gives its item to another node.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

from executors.agent.clones import AgentRefused as AgentRefused
from executors.agent.clones import wait_for_predecessor
from executors.agent.context import AgentContext
from executors.agent.runner.job_runner import JobRunner
from executors.backoff import Backoff
from executors.threads import on_thread
from statemachine.commands.peers import JoinPeer
from statemachine.errors import Code, Done, Refused
from statemachine.replica import ReplicaError
from statemachine.types import Beat, JobProgress, MachineLoad, PeerFacts

log = logging.getLogger(__name__)

#: sends a heartbeat and answers with the index at which it was applied. Raises ReplicaError, and Refused when the peer
#: is unknown or a newer process has its name: then it joins again
SendHeartbeat = Callable[[Beat], Awaitable[int]]

#: the most jobs whose progress one heartbeat carries (a bound of the command)
PROGRESS_PER_BEAT = 256
#: a heartbeat is due at this share of its interval, since timers are never early and often late
DUE = 0.9


class Heartbeat:
    """The membership of one peer. `renewable` lists the jobs whose leases an acknowledged heartbeat extends."""

    def __init__(
        self,
        context: AgentContext,
        address: str,
        role: str,
        renewable: Callable[[], list[JobRunner]],
        send: SendHeartbeat,
    ) -> None:
        self.incarnation = 0
        self.joined = False
        self.facts = PeerFacts()
        self._context = context
        self._address = address
        self._role = role
        self._renewable = renewable
        self._send = send
        self._facts_sent: PeerFacts | None = None
        #: of the machine, once it is measured; each change goes out with the next heartbeat
        self.load: MachineLoad | None = None
        self._load_sent: MachineLoad | None = None
        #: what the cluster should know of programs here
        self.programs: dict[str, str] = {}
        self._programs_sent: dict[str, str] = {}
        #: GPUs that running programs leave idle; each change goes out with the next heartbeat
        self.idle_gpus: tuple[str, ...] = ()
        self._idle_gpus_sent: tuple[str, ...] = ()
        self._sooner = asyncio.Event()
        #: notified after each acknowledged heartbeat
        self._sent = asyncio.Condition()
        #: a thread of its own: leases must not wait until large files are hashed
        self._thread = ThreadPoolExecutor(1, "agent-beat")

    def close(self) -> None:
        """End the thread when its work is done; blocks."""
        self._thread.shutdown()

    def tell(self, facts: PeerFacts, programs: dict[str, str] | None = None) -> None:
        """Send the facts to the cluster soon, if they are new."""
        self.facts, self.programs = facts, self.programs if programs is None else programs
        if self.joined and (facts, self.programs) != (self._facts_sent, self._programs_sent):
            self._sooner.set()

    def reschedule(self) -> None:
        """End the current sleep, which was computed from a heartbeat interval that no longer applies."""
        self._sooner.set()

    async def told(self) -> None:
        """Return once the cluster has the present facts."""
        async with self._sent:
            await self._sent.wait_for(lambda: self.facts == self._facts_sent)

    async def join(self) -> None:
        """Register this process. Raises AgentRefused when another one has its name."""
        context, clock = self._context, self._context.clock
        for pause_s in Backoff(0.1, 5.0).pauses():
            sent_s, facts = clock.boot_s(), self.facts
            command = JoinPeer(
                context.peer, self.incarnation, context.boot_id, self._role, self._address, facts, clock.wall_ms()
            )
            try:
                (result,) = await context.propose([command])
            except ReplicaError as error:
                log.info("event=join_waits peer=%s retry_s=%.1f error=%s", context.peer, pause_s, error)
            else:
                if isinstance(result, Done):
                    self.joined = True
                    self._facts_sent, self._load_sent, self._programs_sent = facts, None, {}
                    self._idle_gpus_sent = ()
                    context.heard_s = sent_s
                    log.info("event=joined peer=%s incarnation=%d", context.peer, self.incarnation)
                    return
                if result.code == Code.CONFLICT:
                    # After a reboot or a move, the previous process still counts as alive for a while.
                    await wait_for_predecessor(context)
                elif result.code == Code.LIMIT:
                    log.warning("event=join_refused peer=%s detail=%s", context.peer, result.detail)
                else:
                    raise AgentRefused(result.detail)
            await asyncio.sleep(pause_s)

    async def run(self) -> None:
        """Send heartbeats on time, and sooner when there is progress or a new fact. Raises AgentRefused."""
        context, retry_s = self._context, 0.0
        woken_s = context.heard_s
        while True:
            every_s = context.timing.heartbeat_ms / 1000
            next_s = woken_s + (retry_s or min(every_s, context.options.progress_every_s))
            await self._sleep_until(next_s)
            if not context.driver.is_reachable():
                woken_s, retry_s = context.clock.boot_s(), 1.0
                continue  # the peer is that SSH host, and it is not known whether it lives
            reported = await on_thread(self._thread, self._progress, self._renewable())
            woken_s = context.clock.boot_s()
            sent = self._facts_sent, self._load_sent, self._programs_sent, self._idle_gpus_sent
            news = bool(reported) or (self.facts, self.load, self.programs, self.idle_gpus) != sent
            if not news and not retry_s and woken_s - context.heard_s < every_s * DUE:
                continue
            retry_s = 0.0 if await self._beat(reported, woken_s) else min(every_s / 4, 2.0)

    async def _sleep_until(self, at_s: float) -> None:
        self._sooner.clear()
        try:
            async with asyncio.timeout(max(at_s - self._context.clock.boot_s(), 0.0)):
                await self._sooner.wait()
        except TimeoutError:
            return

    async def _beat(self, reported: list[JobRunner], sent_s: float) -> bool:
        """Send one heartbeat. When it is acknowledged, extend the leases and return True."""
        context, facts, load, programs = self._context, self.facts, self.load, self.programs
        new_facts = facts if facts != self._facts_sent else None
        new_load = load if load != self._load_sent else None
        new_programs = programs if programs != self._programs_sent else None
        idle_gpus = self.idle_gpus
        new_idle_gpus = idle_gpus if idle_gpus != self._idle_gpus_sent else None
        progress = tuple(_progress_of(a) for a in reported)
        beat = Beat(context.peer, self.incarnation, new_facts, progress, new_load, new_programs, new_idle_gpus)
        try:
            async with asyncio.timeout(context.options.request_timeout_s):
                await self._send(beat)
        except Refused as error:
            log.warning("event=heartbeat_refused peer=%s error=%s", context.peer, error)
            await self.join()
        except (ReplicaError, TimeoutError) as error:
            log.info("event=heartbeat_unanswered peer=%s error=%s", context.peer, error)
            for runner in reported:
                runner.progress.sent_s = 0.0
            return False
        else:
            context.heard_s = sent_s
            self._facts_sent, self._load_sent, self._programs_sent = facts, load, programs
            self._idle_gpus_sent = idle_gpus
            async with self._sent:
                self._sent.notify_all()
        await on_thread(self._thread, self._renew_leases, self._renewable())
        return True

    def _progress(self, runners: list[JobRunner]) -> list[JobRunner]:
        """Those of `runners` with new totals that are due to be sent; reads their progress files."""
        now_s, every_s = self._context.clock.boot_s(), self._context.options.progress_every_s * DUE
        return list(islice((one for one in runners if one.progress.is_due(now_s, every_s)), PROGRESS_PER_BEAT))

    def _renew_leases(self, runners: list[JobRunner]) -> None:
        for runner in runners:
            if not runner.orders.disowned:
                runner.renew(self._context.heard_s + runner.job.lease_ms / 1000)


def _progress_of(runner: JobRunner) -> JobProgress:
    reported = runner.progress.totals
    return JobProgress(*runner.key, reported.counts if reported else {}, reported.total if reported else {})
