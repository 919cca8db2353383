"""Jobs whose program has ended, and that wait for a second copy of their outputs.

The cluster lists an output only when its job completes. Until then, the job records the copies that exist.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.jobs import MAX_OUTPUTS, ReportOutputUpload, StartOutputUpload
from statemachine.jobs.lifecycle import get_job_checking_fencing_token, mark_running
from statemachine.schema.jobs import LIVE_JOB, Actual, Job, OutputUpload
from statemachine.transitions import handles
from statemachine.txn import Txn


@handles(StartOutputUpload)
def start_output_upload(txn: Txn, cmd: StartOutputUpload) -> None:
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    if job.actual not in LIVE_JOB:
        return
    if job.actual is not Actual.RUNNING:
        job = mark_running(txn, job)  # The program ran while its node was restarting.
    upload = OutputUpload(txn.now_ms, txn.now_ms, cmd.digest, cmd.size_bytes, cmd.target, cmd.must_fetch)
    if previous := job.output_upload:
        copies = {digest: target for digest, target in previous.copies.items() if digest != cmd.digest}
        upload = replace(upload, started_at_ms=previous.started_at_ms, copies=copies)
    else:
        _record_progress(txn, job)
    txn.jobs.change(job.job, output_upload=upload)


@handles(ReportOutputUpload)
def record_output_upload(txn: Txn, cmd: ReportOutputUpload) -> None:
    job = txn.jobs.require(cmd.job)
    upload = job.output_upload
    if not upload or job.actual not in LIVE_JOB or cmd.by not in (job.peer, upload.target):
        return
    if (cmd.digest, cmd.target) != (upload.digest, upload.target):
        return
    done_bytes = upload.size_bytes if cmd.is_stored else max(cmd.done_bytes, upload.done_bytes)
    if done_bytes > upload.done_bytes:
        _record_progress(txn, job)
    upload = replace(upload, at_ms=txn.now_ms, done_bytes=done_bytes)
    if cmd.is_stored or cmd.error:
        upload = replace(upload, must_fetch=False, error=cmd.error)
    if cmd.is_stored and len(upload.copies) < MAX_OUTPUTS:
        upload = replace(upload, copies=dict(sorted({**upload.copies, cmd.digest: cmd.target}.items())))
    txn.jobs.change(job.job, output_upload=upload)


def _record_progress(txn: Txn, job: Job) -> None:
    longest_gap_ms = max(job.silence_ms, txn.now_ms - job.progress_at_ms)
    txn.jobs.change(job.job, progress_at_ms=txn.now_ms, silence_ms=longest_gap_ms)
