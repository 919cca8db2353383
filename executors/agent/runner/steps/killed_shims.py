"""The step that decides whether a job is responsible for a signal that its shim has received from outside."""

from __future__ import annotations

import contextlib
from pathlib import Path

from executors.agent.runner.steps.step import JobContext, JobOutcome
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.process import shim_client, shim_files
from executors.process.kill_evidence import EVIDENCE_FILE
from executors.results import killed_shims

#: A shutdown or a batch system sends SIGTERM to the shims and the node at once. The node has reacted within this time.
SHUTDOWN_NOTICE_S = 2.5


async def attribute_killed_shim(runner: JobContext, outcome: JobOutcome) -> None:
    resources = runner.resources
    if outcome.failure is None or not outcome.collected or runner.stop_requests.stop_cause:
        return
    ended = await resources.run_in_disk_pool(shim_client.read_exit_record, runner.folder.path)
    if ended is None:
        evidence = await resources.run_in_disk_pool(_read_kill_evidence, runner.folder.path)
        if evidence is not None:
            outcome.record_failure(killed_shims.classify_killed_shim(runner.job.job, evidence))
        return
    was_terminated = ended.cause in killed_shims.SIGNALS_BY_CAUSE and outcome.failure.error_class == "stopped"
    if was_terminated and await _has_node_kept_running(runner):
        outcome.record_failure(killed_shims.build_signaled_shim_failure(killed_shims.SIGNALS_BY_CAUSE[ended.cause]))


def _read_kill_evidence(job_dir: Path) -> killed_shims.KillEvidence | None:
    return killed_shims.decode_kill_evidence(shim_files.read_json_record(str(job_dir / EVIDENCE_FILE)))


async def _has_node_kept_running(runner: JobContext) -> bool:
    """Return whether the node outlasts the SIGTERM that a shim has received, so that no shutdown has sent it."""
    if runner.process is None:
        return False  # The shim ended while no node process was running.
    resources, stop_requests = runner.resources, runner.stop_requests
    with contextlib.suppress(TimeoutError, JobPreparationCancelled):
        async with resources.clock.timeout(SHUTDOWN_NOTICE_S):
            await stop_requests.await_interruptible_step(stop_requests.node_is_stopping.wait())
    return resources.driver.is_reachable() and not stop_requests.node_is_stopping.is_set()
