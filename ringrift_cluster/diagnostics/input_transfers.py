"""Explains which input or output a job waits for, which route the file takes, and how far its transfer has got."""

from __future__ import annotations

from ringrift_cluster.controllers.config_advice import describe_champion_replacement
from statemachine.conditions import Condition
from statemachine.jobs import input_waits
from statemachine.origins import is_pipeline_item
from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import Actual, InputTransfer, Job
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.availability import describe_node_retirement, is_artifact_unavailable
from statemachine.work.gang_members import list_gang_members

MIB = 1024 * 1024


def find_input_transfer_obstacle(state: State, first_job: Job) -> Condition | None:
    """Return the obstacle of a job, or of the first member of its gang, that is waiting for files."""
    for job in list_gang_members(state.jobs, first_job):
        if not input_waits.is_preparing(job) or not (job.actual is Actual.STARTING or job.input_transfer):
            continue
        rows = (*input_waits.iter_missing_files(state, job), *_find_reported_file_in_transit(state, job))
        missing_files = {row.digest: row for row in rows}
        if not missing_files:
            continue
        transfer = job.input_transfer
        if transfer and transfer.digest in missing_files:
            text = _describe_reported_transfer(state, job, missing_files[transfer.digest], transfer)
        else:
            text = _describe_unreported_transfer(next(iter(missing_files.values())))
        others = f" (1 of {len(missing_files)} missing files)" if len(missing_files) > 1 else ""
        remedy = advise_on_unavailable_input(state, state.work[job.work])
        return Condition("input_transfer", f"{job.peer} is waiting for {text}{others}", remedy)
    return None


def find_output_upload_obstacle(state: State, job: Job) -> Condition | None:
    """Return the obstacle of a live job whose program has ended, and that waits for the upload of an output."""
    upload = job.output_upload
    if not upload:
        return None
    file = f"output {upload.digest[:12]} ({_format_size(upload.size_bytes)})"
    if not upload.target:
        text = f"no live storage node or voter can take its {file}"
    elif upload.error:
        text = f"the upload of its {file} to {upload.target} has failed and will be retried: {upload.error}"
    else:
        progress = _describe_progress(state, upload.done_bytes, upload.size_bytes, upload.at_ms)
        text = f"its {file} is being uploaded to {upload.target}: {progress}"
    return Condition("output_upload", f"the program has ended, and {text}")


def advise_on_unavailable_input(state: State, item: Work) -> str:
    """Return the remedy if no reachable node has one of an item's inputs, or an empty string."""
    digest = next((digest for digest in item.reads if is_artifact_unavailable(state, digest)), "")
    if not digest:
        return ""
    advice = "start a node that has the file"
    # The pipeline would replace a cancelled item only after a delay, or with an item that reads the same file.
    if is_pipeline_item(item):
        if digest == state.index.champions.get(item.spec.config):
            return f"{advice}, or {describe_champion_replacement(state, item.spec.config)}"
        if node := next((holder for holder in state.artifacts[digest].holders if holder in state.peers), ""):
            return f"{advice}; {describe_node_retirement(state, node)}"
    return f"{advice}, or run `ringrift-node jobs cancel {item.work}`"


def _find_reported_file_in_transit(state: State, job: Job) -> tuple[Artifact, ...]:
    """Return the file that the job's agent has reported as incomplete, if any.

    The state does not show otherwise that a job needs an older checkpoint, or that an SSH host lacks a file.
    """
    transfer = job.input_transfer
    row = state.artifacts.get(transfer.digest) if transfer else None
    if not transfer or row is None or transfer.target != job.peer or job.peer in row.holders:
        return ()
    return (row,) if transfer.done_bytes < row.size_bytes else ()


def _describe_reported_transfer(state: State, job: Job, row: Artifact, transfer: InputTransfer) -> str:
    if transfer.target in row.holders:
        return _describe_unreported_transfer(row)  # The upload has ended, and the job's download has not reported yet.
    route = f"from {transfer.source}"
    if transfer.target != job.peer:
        route += f", which is uploading it to {transfer.target}"
    if not transfer.done_bytes:
        return f"{_name_file(row)} {route}: the transfer is queued"
    progress = _describe_progress(state, transfer.done_bytes, row.size_bytes, transfer.at_ms)
    return f"{_name_file(row)} {route}: {progress}"


def _describe_progress(state: State, done_bytes: int, size_bytes: int, at_ms: int) -> str:
    percent = min(100 * done_bytes // max(size_bytes, 1), 100)
    return f"{percent} % transferred as of {state.clock.compute_age_ms(at_ms) // 1000} s ago"


def _describe_unreported_transfer(row: Artifact) -> str:
    return f"{_name_file(row)} from {' or '.join(row.holders[:3])}"


def _name_file(row: Artifact) -> str:
    return f"{row.kind} {row.digest[:12]} ({_format_size(row.size_bytes)})"


def _format_size(size_bytes: int) -> str:
    return f"{size_bytes / MIB:.1f} MiB" if size_bytes >= MIB else f"{size_bytes} B"
