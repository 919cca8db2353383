"""Gets a job's input files from this node's store or from other nodes."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob
from executors.storage.fetch import FetchFailed
from statemachine.queries import ResolvedInput
from statemachine.replica import ReplicaError


async def fetch_inputs(runner: JobContext, prepared: PreparedJob) -> None:
    inputs, resources = runner.assignment.inputs, runner.resources

    def find_local_inputs() -> dict[str, Path]:
        paths = {item.name: resources.store.blobs.touch(item.digest) for item in inputs}
        return {name: path for name, path in paths.items() if path is not None}

    prepared.files = await resources.run_in_disk_pool(find_local_inputs) if inputs else {}
    missing = [item for item in inputs if item.name not in prepared.files]
    if missing:
        runner.report_starting()
        fetching = asyncio.gather(*(fetch_input_file(runner, item) for item in missing))
        try:
            paths = await runner.stop_requests.await_interruptible_step(fetching)
        except FetchFailed as error:
            raise JobStartError("infrastructure", str(error)) from error
        prepared.files |= {item.name: path for item, path in zip(missing, paths, strict=True)}


async def fetch_input_file(runner: JobContext, item: ResolvedInput) -> Path:
    """Fetch a file that the job needs and return its local path. Raises FetchFailed and OSError."""

    async def refresh_file_holders() -> ResolvedInput:
        with contextlib.suppress(ReplicaError):
            return await runner.resources.replica.resolve_file_holders(item.digest)
        return item

    return await runner.resources.store.transfers.fetch(item, refresh_file_holders)
