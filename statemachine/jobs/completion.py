"""Completes a job and its work item, and passes the result to every rule that counts or measures it."""

from __future__ import annotations

from statemachine import stored_texts
from statemachine.accounting import depth_scaling, game_statistics, gap_time, price_shares, speeds, spending, usage
from statemachine.artifacts import registry as artifact_registry
from statemachine.artifacts import result_copies
from statemachine.commands.jobs import (
    CompleteJob,
)
from statemachine.jobs import (
    command_results,
    failure_series,
    gangs,
    hung_jobs,
    late_nodes,
    loss_reports,
    program_failures,
    replacements,
    results,
    returning_lines,
    returns,
    selfplay_exclusions,
    shared_jobs,
    size_results,
    timings,
)
from statemachine.jobs.lifecycle import get_job_checking_fencing_token, refuse_illegal_status_change
from statemachine.models import line_results
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work import checkpoints, failures
from statemachine.work.queue import pass_outputs_to_dependents

#: Aliases for speed: each lookup of an enum member on its class costs a Python call.
_SUCCEEDED, _STOPPED, _STOP = Actual.SUCCEEDED, Actual.STOPPED, Desired.STOP
_CLAIMED, _COMPLETED = WorkStatus.CLAIMED, WorkStatus.COMPLETED


@handles(CompleteJob)
def complete_job(txn: Txn, cmd: CompleteJob) -> dict[str, object]:
    """Complete a job, recording its totals, artifacts, models and matches atomically and exactly once."""
    if not cmd.stopped and txn.jobs.require(cmd.job).desired_on_return:
        returns.take_up_job_of_external_worker(txn, cmd.job)
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    new_state = _STOPPED if cmd.stopped else _SUCCEEDED
    work = txn.work.require(job.work)
    if job.actual in (_SUCCEEDED, _STOPPED):
        published = work.job == job.job and work.status is _COMPLETED
        return {"published": published, "repeat": True}
    refuse_illegal_status_change(job, new_state)
    if job.gang:
        gangs.validate_member_success_report(job, cmd)
        if job.rank:
            gangs.complete_nonzero_rank_job(txn, job, cmd)
            return {"published": False}
        gangs.stop_members_after_success(txn, job)
    if work.shares and job.returned_at_ms:
        work = returning_lines.regain_completed_line(txn, job)
    # A partial result must not displace the replacement.
    if job.replaced and not cmd.stopped and replacements.reinstate_job(txn, job):
        job, work = txn.jobs.require(job.job), txn.work.require(job.work)
    if not job.replaced:
        checkpoints.delete_item_checkpoints(txn, work)
    if cmd.torch:
        job = txn.jobs.change(job.job, torch=cmd.torch)
    job = gap_time.record_run_time_in_gaps(txn, job, cmd.run_ms)
    now, end_ms = txn.now_ms, gap_time.find_end_ms(txn, job, cmd.run_ms)
    finished_job = txn.jobs.change(
        job.job,
        actual=new_state,
        desired=_STOP,
        finished_at_ms=end_ms,
        counts=cmd.counts,
        metrics=cmd.metrics,
        outputs=job.outputs if job.replaced else cmd.outputs,  # The item may still need a replaced job's checkpoints.
        exit_code=cmd.exit_code,
        **price_shares.close_share(txn, job),
    )
    if cmd.output_ms and end_ms == now:  # The other jobs have waited for the cluster, not for their outputs.
        txn.jobs.change(job.job, output_ms=cmd.output_ms)
    if cmd.loss_file:
        loss_reports.register_loss_file(txn, job, cmd.loss_file)
    game_count = cmd.counts.get("games", 0)
    depth_scaling.update_timing_unit(txn, job)
    # Nothing records which jobs shared the machine with a job while it was lost.
    if not job.returned_at_ms:
        speeds.record_job_speed(txn, job, game_count)
    usage.record_job_usage(txn, finished_job, game_count, has_result=True)
    spending.record_job_spending(txn, finished_job)
    if job.stop_class and not work.is_ad_hoc:
        program_failures.record_hang_with_result(txn, job)
    elif not cmd.stopped and not work.is_ad_hoc:
        hung_jobs.record_longest_time_without_progress(txn, job)
        program_failures.record_success(txn, job)
    # A returned job counts as replaced even if its item was cancelled instead.
    if job.replaced and not (job.returned_at_ms and work.status is WorkStatus.CANCELLED):
        txn.jobs.change(job.job, actual=_STOPPED, reason="the result was discarded, because the job had been replaced")
        return {"published": False}
    if work.status not in LIVE_WORK:
        # The work item was cancelled, so finish the job and discard its result.
        txn.jobs.change(job.job, actual=_STOPPED, reason=stored_texts.RESULT_DISCARDED.render(txn))
        command_results.keep_results_of_unsuccessful_job(txn, job.job, cmd.outputs)
        if work.shares:
            shared_jobs.keep_results_of_cancelled_last_line(txn, job.job)
        return {"published": False}
    results.refuse_completion_without_result(txn, work, cmd)
    txn.work.change(
        job.work,
        status=_COMPLETED,
        finished_at_ms=now,
        counts=cmd.counts,
        metrics=cmd.metrics,
        attempts=work.attempts + (work.status is _CLAIMED),
        reason=_describe_partial_result(txn, job) if cmd.stopped else "",
        error_class="",
    )
    for output in cmd.outputs:
        artifact_registry.register_output(txn, output, work, finished_job)
    if job.output_upload:
        result_copies.register_uploaded_copies(txn, finished_job, job.output_upload)
    if work.shares:
        shared_jobs.finish_lines_of_ended_job(txn, job, "", "")
    if cmd.outputs:
        line_results.record_training_result(txn, work, finished_job)
    size_results.record_success(txn, work, finished_job)
    results.add_job_result_to_totals(txn, work, cmd)
    artifact_registry.mark_imports_as_trained(txn, work)
    if not job.returned_at_ms:
        timings.record_job_timing(txn, work, finished_job)
    game_statistics.record_game_statistics(txn, work, finished_job)
    selfplay_exclusions.review_selfplay_result(txn, work, finished_job, cmd.run_ms)
    pass_outputs_to_dependents(txn, job.work)
    if not cmd.stopped:
        failures.clear_failures_after_success(txn, work)
        failure_series.record_success(txn, work, job.peer)
        if work.replacements:
            late_nodes.blame_node_of_late_job(txn, work, job)
    games = txn.event_details_if_supported(games=str(cmd.counts.get("games", "")))
    txn.emit("WorkCompleted", job.work, job=job.job, peer=job.peer, type=job.work_type, config=job.config, **games)
    return {"published": True}


def _describe_partial_result(txn: Txn, job: Job) -> str:
    if job.reason:
        return stored_texts.PARTIAL_RESULT_WITH_REASON.render(txn, reason=job.reason)
    return stored_texts.PARTIAL_RESULT.render(txn)
