"""Reports a failed build as the error and the log of the job that waited for it."""

from __future__ import annotations

import contextlib

import msgspec

from executors.agent.runner.steps.step import JobContext, JobStartError
from executors.jobs.build_errors import shorten_build_error
from executors.jobs.job_dir import JobDir
from executors.jobs.project_build import BuildFailed, BuildFailedOnNode
from executors.process.control import ensure_private_dir
from executors.process.shim_client import ExitRecord
from statemachine.settings.projects import ProjectVersion

#: A work item's reason has 1,024 characters, and the cluster puts a prefix before the job's error.
MAX_ERROR_CHARS = 850


async def report_failed_build(
    runner: JobContext, subject: str, version: ProjectVersion, model: str, error: BuildFailed
) -> JobStartError:
    """Save the build log as the job's log, and return the job's error. `subject` is a name such as `player a`."""
    await save_build_log(runner, error)
    build = f"version {version.title}" + (f" with model {model[:12]}" if model else "")
    if isinstance(error, BuildFailedOnNode):
        return JobStartError("infrastructure", f"this node cannot build {build} for {subject}: {error}")
    message = f"{subject} cannot play: {build} does not build: {error}"
    return JobStartError("user", shorten_build_error(message, MAX_ERROR_CHARS))


async def save_build_log(runner: JobContext, error: BuildFailed) -> None:
    """Write the log of a failed build to the directory of a job that will not start."""
    with contextlib.suppress(OSError):  # The disk may be full, and the job's error has the end of the log.
        await runner.resources.run_in_disk_pool(_write_job_logs, runner.folder, error)


def _write_job_logs(folder: JobDir, error: BuildFailed) -> None:
    ensure_private_dir(folder.path.parent)
    ensure_private_dir(folder.path)
    (folder.path / "stdout.log").write_text(error.log, encoding="utf-8")
    (folder.path / "stderr.log").write_text(f"{error}\n", encoding="utf-8")
    # A reader that follows the log stops at the exit record.
    (folder.path / "exit.json").write_bytes(msgspec.json.encode(ExitRecord(code=1, signal=0, cause="spawn")))
