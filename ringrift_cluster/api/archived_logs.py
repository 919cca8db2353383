"""Reads the output of a user's command from its stored results, if the command's node no longer has the logs."""

from __future__ import annotations

import asyncio
import re
import shutil
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from executors.jobs.logs import Stream
from executors.results.secret_positions import read_secrets_of_log
from executors.text.secret_masks import Secrets
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.file_arrival import fetch_file_and_wait
from ringrift_cluster.protocol.problems import Problem
from statemachine.generated_ids import build_result_directory_name
from statemachine.jobs.command_results import find_results
from statemachine.schema.jobs import Job
from statemachine.state import State


def find_archive_with_log(state: State, job: Job, stream: Stream) -> str:
    """Return the digest of the stored results of a job, or "" if they cannot contain the log."""
    archive = find_results(job.outputs) if stream != "shim" else None
    return archive.digest if archive is not None and archive.digest in state.artifacts else ""


async def extract_archived_log(
    call: RequestContext, digest: str, job: Job, stream: Stream
) -> tuple[TemporaryDirectory[str], Secrets]:
    """Return a directory that has the log like a job's directory, and the secrets in the log. Raises Problem."""
    files = call.services.files
    if not await asyncio.to_thread(files.blobs.path, digest) and not await fetch_file_and_wait(files, digest):
        raise Problem(
            "unreachable",
            f"{job.peer} does not serve the log of job {job.job!r}, and this node has not yet received the stored "
            f"copy; try again, or run `ringrift-node work get {job.work}`",
        )
    return await asyncio.to_thread(_extract_log, files.blobs.path_for_digest(digest), job.work, stream)


def _extract_log(archive: Path, work: str, stream: Stream) -> tuple[TemporaryDirectory[str], Secrets]:
    directory = TemporaryDirectory(prefix="ringrift-log-")
    # Underscores precede the log's name if the command has written a file of that name.
    pattern = re.compile(rf"{re.escape(build_result_directory_name(work))}/_*{stream}\.log")
    with tarfile.open(archive, "r:") as tar:
        members = [member for member in tar if member.isreg() and pattern.fullmatch(member.name)]
        log_member = max(members, key=lambda member: len(member.name), default=None)
        if log_member and (content := tar.extractfile(log_member)):
            with content, Path(directory.name, f"{stream}.log").open("wb") as log:
                shutil.copyfileobj(content, log)
                return directory, read_secrets_of_log(content, log_member.pax_headers.get("comment", ""))
    return directory, {}
