"""Verifies that a machine can run a job: at agent startup, after a job fails, and repeatedly while the check fails."""

from __future__ import annotations

import asyncio
import logging

from executors.agent.probe_jobs import ProbeError, ProbeRunner
from executors.agent.resources import NodeResources
from executors.agent.runtime_state import AgentRuntimeState
from statemachine.types import PeerFacts

log = logging.getLogger(__name__)

TEST_JOB_TIMEOUT_S = 15.0
#: Prefix of a node's `not_ready` reason while the self-check fails.
FAILURE_PREFIX = "the self-check failed"
#: Maximum length of `PeerFacts.not_ready`.
MAX_REASON_CHARS = 256
#: The job does not load torch, because that would delay every start of the node.
TEST_JOB = """
import sys
with open("out/self-check", "w") as file:
    file.write("written by the test job")
print("Python %d.%d.%d" % sys.version_info[:3])
"""


async def run_test_job(probes: ProbeRunner) -> str:
    """Run the test job and return the version of its interpreter. Raises ProbeError."""
    version = await probes.run(TEST_JOB, TEST_JOB_TIMEOUT_S)
    if not version.startswith("Python "):
        raise ProbeError(f"the test job printed {version!r} instead of its Python version")
    return version


class SelfCheck:
    """Runs the self-check of one agent. Use it only from the agent's event loop."""

    def __init__(self, resources: NodeResources, runtime: AgentRuntimeState) -> None:
        self.probes = ProbeRunner(
            resources.driver,
            resources.data_dir,
            resources.cpus,
            resources.options.program_env_file,
            clock=resources.clock,
        )
        #: Reason why the node accepts no jobs, or empty unless the last check failed.
        self.not_ready_reason = ""
        self._resources = resources
        self._runtime = runtime
        self._is_enabled = False
        #: The agent's count of failed jobs when the last check started, or None before the first result.
        self._failed_jobs: int | None = None
        self._lock = asyncio.Lock()

    async def run_first_check(self, facts: PeerFacts) -> None:
        """Run the first check, unless the node offers neither slots nor GPUs and therefore runs no jobs."""
        self._is_enabled = self._resources.options.self_check_every_s > 0 and bool(facts.cpu_slots or facts.gpus)
        await self._run_self_check_if_due()

    async def run(self) -> None:
        """Repeat the check while it fails, and after a job has failed, until cancelled."""
        if not self._is_enabled:
            await asyncio.Future()
        while True:
            await asyncio.sleep(self._resources.options.self_check_every_s)
            await self._run_self_check_if_due()

    async def _run_self_check_if_due(self) -> None:
        if self._is_enabled and (self.not_ready_reason or self._failed_jobs != self._runtime.failed_jobs):
            try:
                await self.run_check_now()
            except ProbeError:
                return  # The reason is stored in `not_ready_reason`.

    async def run_check_now(self) -> str:
        """Run the test job, update `not_ready_reason`, and return the interpreter's version. Raises ProbeError."""
        async with self._lock:
            failed_jobs = self._runtime.failed_jobs
            try:
                version = await run_test_job(self.probes)
            except ProbeError as error:
                if self._resources.driver.is_reachable():  # A lost connection does not mean that an SSH host is faulty.
                    self._record_check_result(str(error), failed_jobs)
                raise
            self._record_check_result("", failed_jobs)
            return version

    def _record_check_result(self, cause: str, failed_jobs: int) -> None:
        self._failed_jobs = failed_jobs
        if not self._is_enabled:
            return
        peer, refusal = self._resources.peer, ""
        if cause:
            advice = f"; run `ringrift-node doctor {peer}`"
            refusal = f"{FAILURE_PREFIX}: {cause}"[: MAX_REASON_CHARS - len(advice)] + advice
        if cause and refusal != self.not_ready_reason:
            log.error("event=self_check_failed peer=%s error=%s", peer, cause)
        elif self.not_ready_reason and not cause:
            log.info("event=self_check_passed peer=%s", peer)
        self.not_ready_reason = refusal
