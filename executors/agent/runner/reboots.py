"""Keeps the result of an ended job through a reboot, if the cluster has not received it yet."""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

from executors.agent.resources import NodeResources
from executors.agent.runner.steps.step import JobContext
from executors.agent.state_db import JobRecord
from executors.jobs import synced_results
from executors.process import shim_client

log = logging.getLogger(__name__)

#: Most results are reported within this time, and never need a sync.
SYNC_DELAY_S = 1.5


async def sync_result_if_report_is_late(runner: JobContext) -> None:
    """Sync a job's result shortly after its program has ended. The caller cancels this task after the report."""
    resources, path, process = runner.resources, runner.folder.path, runner.process
    if resources.identity.store_peer:
        return  # The files are on an SSH host, whose reboot replaces the agent.
    await resources.clock.sleep(SYNC_DELAY_S)
    # The runner may be waiting for the cluster, and not yet for the shim.
    if process is not None:
        await resources.driver.wait_for_shim_exit(path, process)
        await resources.clock.sleep(SYNC_DELAY_S)
    exit_record = await resources.run_in_disk_pool(shim_client.read_exit_record, path)
    if exit_record is None or exit_record.cause != "exited":
        return
    try:
        await resources.run_in_disk_pool(synced_results.sync_result, path, resources.data_dir)
    except OSError as error:
        log.warning("event=result_not_synced job=%s error=%s", runner.job.job, error)


def recover_results_of_earlier_boots(resources: NodeResources) -> None:
    """Assign the records of intact results to this boot, so that they are reported as after a restart. Blocks."""
    for record in resources.state_db.list_job_records():
        is_unreported = not record.is_reported and not record.due_s
        if record.process.boot_id != resources.boot_id and is_unreported and not resources.identity.store_peer:
            with contextlib.suppress(OSError):
                _recover_result(resources, record)


def _recover_result(resources: NodeResources, record: JobRecord) -> None:
    path = Path(record.folder)
    exit_record = shim_client.read_exit_record(path)
    if exit_record is None or not synced_results.is_result_intact(path):
        return
    (path / "pids.json").unlink(missing_ok=True)  # These IDs now belong to other processes.
    started_at_s = resources.clock.boot_s() - (exit_record.ended_at_s - exit_record.started_at_s)
    resources.state_db.move_job_to_boot(record.job, record.fence, resources.boot_id, started_at_s)
    log.info("event=result_recovered job=%s fence=%d", record.job, record.fence)
