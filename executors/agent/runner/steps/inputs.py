"""Gets a job's input files from this node's store or from other nodes."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob
from executors.gathering import gather_and_cancel_on_error
from executors.storage.batches import fetch_small_files
from executors.storage.fetch import FetchFailed
from statemachine.queries import ResolvedInput
from statemachine.replica import ReplicaError

#: Verifying and copying inputs of this size can take seconds, so the job is reported as starting.
LARGE_INPUTS_BYTES = 256 << 20


async def fetch_inputs(runner: JobContext, prepared: PreparedJob) -> None:
    inputs, resources = runner.assignment.inputs, runner.resources

    def find_local_inputs() -> dict[str, Path]:
        paths = {item.name: resources.store.blobs.touch_if_intact(item.digest) for item in inputs}
        return {name: path for name, path in paths.items() if path is not None}

    if sum(item.size_bytes for item in inputs) > LARGE_INPUTS_BYTES:
        runner.report_starting()
    prepared.files = await resources.run_in_disk_pool(find_local_inputs) if inputs else {}
    missing = [item for item in inputs if item.name not in prepared.files]
    if missing:
        runner.report_starting()
        try:
            prepared.files |= await runner.stop_requests.await_interruptible_step(
                _fetch_missing_inputs(runner, missing)
            )
        except FetchFailed as error:
            raise JobStartError("infrastructure", str(error)) from error


async def _fetch_missing_inputs(runner: JobContext, missing: Sequence[ResolvedInput]) -> dict[str, Path]:
    """Fetch the small files in batches, and then all other files. Return their paths by input name."""
    store = runner.resources.store
    batched = await fetch_small_files(store.transfers, missing)
    paths = {item.name: store.blobs.path_for_digest(item.digest) for item in missing}
    await gather_and_cancel_on_error(fetch_input_file(runner, item) for item in missing if item.digest not in batched)
    return paths


async def fetch_input_file(runner: JobContext, item: ResolvedInput) -> Path:
    """Fetch a file that the job needs and return its local path. Raises FetchFailed and OSError."""

    async def refresh_file_holders() -> ResolvedInput:
        with contextlib.suppress(ReplicaError):
            return await runner.resources.replica.resolve_file_holders(item.digest)
        return item

    def read_time_of_last_progress() -> int:
        state = runner.resources.replica.live_state()
        job = state.jobs.get(runner.job.job) if state is not None else None
        return job.input_transfer.at_ms if job is not None and job.input_transfer else 0

    # The assignment names neither an older checkpoint nor the code of a player.
    runner.resources.store.blobs.waiting_jobs.add_files(runner.job.job, [item.digest])
    return await runner.resources.store.transfers.fetch(item, refresh_file_holders, read_time_of_last_progress)
