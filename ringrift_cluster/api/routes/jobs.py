"""Routes that list jobs, serve job logs, and accept status reports from the nodes and workers that run jobs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, cast
from urllib.parse import urlencode

from fastapi import Response
from msgspec import Meta, Struct
from starlette.responses import AsyncContentStream, StreamingResponse

from executors.jobs.logs import JobLog, JobLogsNotFound, Stream
from executors.text.log_gaps import LogPosition
from executors.text.terminal import render_final_text
from ringrift_cluster.api.archived_logs import extract_archived_log, find_archive_with_log
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import NODE, READ, STREAM, SUBMIT
from ringrift_cluster.api.forward import (
    NOT_FORWARDED,
    ForwardedRequest,
    ForwardedResponse,
    NodeResponse,
    forward_request,
    to_streaming_response,
)
from ringrift_cluster.api.loss_curves import serve_loss_curves
from ringrift_cluster.api.openapi import declare_error_codes, declare_response_media
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_commands
from ringrift_cluster.compat import reports as old_reports
from ringrift_cluster.diagnostics.reruns import build_rerun_spec
from ringrift_cluster.operations.work.job_views import get_job, list_jobs, require_node_storing_logs
from ringrift_cluster.protocol.base import Outcome, Outcomes, View
from ringrift_cluster.protocol.jobs import JobLosses, LossQuery, Start
from ringrift_cluster.protocol.problems import Problem, StreamInterrupted
from ringrift_cluster.protocol.reruns import RerunSpec
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, RenewJobs, ReportJob, StopJob
from statemachine.errors import Code
from statemachine.jobs.command_results import has_produced_nothing
from statemachine.state import State

router = Router("jobs")
reports = Router("work")


class JobLogQuery(Struct, frozen=True, forbid_unknown_fields=True):
    tail: Annotated[int, Meta(ge=0, le=100_000, description="Number of lines to return from the end of the log.")] = 200
    follow: Annotated[bool, Meta(description="Return the whole log and stream new output until the job ends.")] = False
    offset: Annotated[int, Meta(ge=0, le=2**53, description="With `follow`: output byte at which to resume.")] = 0
    stream: Annotated[Stream, Meta(description="Log to read: the job's output, or its shim's messages.")] = "stdout"
    search: Annotated[
        str,
        Meta(max_length=256, description="Return the last `tail` `plain` lines that contain this text, ignoring case."),
    ] = ""
    plain: Annotated[bool, Meta(description="Remove escape codes and the earlier states of redrawn lines.")] = False
    whole: Annotated[bool, Meta(description="Return everything that is stored, without waiting for more.")] = False
    locate: Annotated[bool, Meta(description="Return only the `offset` at which the last `tail` lines start.")] = False
    exact: Annotated[bool, Meta(description="Mask no secrets. Only for a command, whose output is a result.")] = False


@router.get(
    "/jobs/{job_id:any}/log",
    dependencies=[READ, STREAM],
    responses=declare_response_media({"text/plain": "Lines of the log, oldest first."}, "unreachable"),
)
async def get_job_log(call: RequestContext, job_id: str, query: JobLogQuery) -> StreamingResponse:
    """Get a job's log.

    Any node can serve this request. It fetches the log from the node that ran the job, even if that node accepts no
    inbound connections. A line that starts with `[ringrift:` marks discarded output, and names the byte of the output
    at which the log continues. The output of a command of `run` or of a sweep's line is also read from its results.
    Secrets are replaced with `$NAME***` of the same length.
    """
    if query.follow + query.whole + query.locate + bool(query.search) > 1:
        raise Problem(Code.INVALID, "`follow`, `locate`, `search` and `whole` cannot be combined; set only one of them")
    if query.locate and query.plain:
        raise Problem(Code.INVALID, "`plain` cannot be combined with `locate`, which returns no text of the log")
    if (query.plain or query.tail != JobLogQuery().tail) and (query.follow or query.whole):
        raise Problem(
            Code.INVALID, "`tail` and `plain` cannot be combined with `follow` or `whole`, which return the whole log"
        )
    if query.offset and not query.follow:
        raise Problem(Code.INVALID, "`offset` applies only with `follow`; add `follow`, or remove `offset`")
    state = call.services.replica.live_state()  # A node serves its logs also while it cannot read the cluster state.
    job = state.jobs.get(job_id) if state else None
    # Whoever may read a log may also download a command's results, which contain the same bytes.
    if query.exact and not (state and job and job.work in state.work and state.work[job.work].is_ad_hoc):
        raise Problem(Code.INVALID, f"{job_id!r} is not a known job of `run` or of a sweep's line; remove `exact`")
    try:
        log = await asyncio.to_thread(call.services.files.logs.find_log, job_id, job)
    except JobLogsNotFound:
        response: StreamingResponse = await _fetch_remote_or_archived_log(call, job_id, query)
    else:
        response = StreamingResponse(_read_local_log(log, query), media_type="text/plain; charset=utf-8")
    if query.plain:
        # This node renders the text, because the job's node may run a release that does not know `plain`.
        response.body_iterator = _render_log(response.body_iterator)
    return response


async def _render_log(chunks: AsyncContentStream) -> AsyncIterator[str]:
    output = b"".join([cast(bytes, chunk) async for chunk in chunks])
    yield await asyncio.to_thread(render_final_text, output.decode("utf-8", "replace"))


async def _read_local_log(log: JobLog, query: JobLogQuery) -> AsyncIterator[bytes]:
    log = replace(log, is_masked=not query.exact)
    if query.follow:
        async for chunk in log.follow(query.stream, query.offset):
            yield chunk
    elif query.whole:
        async for chunk in log.read_all(query.stream):
            yield chunk
    elif query.locate:
        yield b"%d" % await asyncio.to_thread(log.locate_tail, query.stream, query.tail)
    elif query.search:
        yield (await asyncio.to_thread(log.search, query.stream, query.search, query.tail)).encode()
    else:
        yield (await asyncio.to_thread(log.tail, query.stream, query.tail)).encode()


async def _read_empty_log(query: JobLogQuery) -> AsyncIterator[bytes]:
    yield b"0" if query.locate else b""


async def _fetch_remote_or_archived_log(call: RequestContext, job_id: str, query: JobLogQuery) -> StreamingResponse:
    state = call.services.replica.live_state()
    job = state.jobs.get(job_id) if state else None
    if job is not None and query.stream != "shim" and has_produced_nothing(job):
        return StreamingResponse(_read_empty_log(query), media_type="text/plain; charset=utf-8")
    if state is None or job is None or not (digest := find_archive_with_log(state, job, query.stream)):
        return await _fetch_remote_log(call, job_id, query)
    if (node := state.peers.get(job.peer)) is not None and is_node_reliable(node):
        with suppress(Problem):
            return await _fetch_remote_log(call, job_id, query)
    directory, secrets = await extract_archived_log(call, digest, job, query.stream)
    log = JobLog(Path(directory.name), has_ended=True, other_secrets=secrets)

    async def read_and_delete_log() -> AsyncIterator[bytes]:
        with directory:
            async for chunk in _read_local_log(log, query):
                yield chunk

    return StreamingResponse(read_and_delete_log(), media_type="text/plain; charset=utf-8")


async def _fetch_remote_log(call: RequestContext, job_id: str, query: JobLogQuery) -> ForwardedResponse:
    """Fetch a job's log from the node that ran the job."""
    node = await read_state(call, lambda state: require_node_storing_logs(state, job_id))
    if RELAYED_CALLER in call.scope or node == call.services.replica.status().node_id:
        raise Problem(Code.NOT_FOUND, f"node {node!r} has no log for job {job_id!r}; the log may have expired")
    params = {"stream": query.stream, "tail": str(query.tail), "follow": "true" if query.follow else "false"}
    if query.exact:
        params["exact"] = "true"
    if query.search:
        params["search"] = query.search
    elif query.whole:
        params["whole"] = "true"
    elif query.locate:
        params["locate"] = "true"
    return await stream_log_from_other_node(
        call, node, f"/jobs/{job_id}/log", params, query.offset, follow=query.follow
    )


@router.get("/jobs/{job_id:any}/losses", dependencies=[READ], responses=declare_error_codes("unreachable"))
async def get_loss_curves(call: RequestContext, job_id: str, query: LossQuery) -> JobLosses | Response:
    """Get the losses and other scalars of a running or finished training job.

    Any node can serve this request. The curves of an ended job come from a replicated file, and those of a running job
    from its node. Losses from earlier attempts on that node are included. The ID of a work item selects its newest
    stored curves. The digest of a model or of a loss file selects the curves of that run, even if the ID of its work
    item has been used again. A model's curves are retained as long as its file. Expired curves return 404.
    """
    return await serve_loss_curves(call, job_id, query.most)


@router.get("/jobs/{job_id:any}/rerun", dependencies=[READ], responses=declare_error_codes(Code.CONFLICT))
def get_rerun_spec(state: State, job_id: str, query: View) -> RerunSpec:
    """Get what is needed to run a job again outside the cluster.

    The ID of a work item selects its last failed job. Download the inputs, the checkpoint and the code version with
    `GET /artifacts/{digest}`. The request changes nothing.
    """
    return build_rerun_spec(state, job_id)


router.add_reads({"/jobs": list_jobs, "/jobs/{job_id:any}": get_job})


@reports.write
async def report_job_start(call: RequestContext, body: Annotated[Start, old_reports.START]) -> Outcome:
    return await commit_command(call, ReportJob(job=body.job, fence=body.fence, actual=body.actual, at_ms=body.at_ms))


# The request bodies of the following job report routes are state machine commands.


@reports.post("/work/renew", dependencies=[NODE])
async def renew_job_leases(call: RequestContext, body: RenewJobs) -> Outcome:
    """Renew the leases of claimed jobs.

    In the result, `over` lists jobs whose fencing token is no longer valid, which the worker must abandon. `stop` lists
    jobs that the worker should stop.
    """
    return await commit_command(call, body)


@reports.post("/work/complete", dependencies=[NODE])
async def report_job_completion(
    call: RequestContext, body: Annotated[CompleteJob | list[CompleteJob], old_reports.COMPLETION]
) -> Outcome | Outcomes:
    """Report that a job succeeded.

    Totals, artifacts and match results are recorded atomically and exactly once. A repeated request returns the
    original response.

    The body is a single completion or a list of up to 1000, each of which gets its own result. A worker that claimed
    its work item only once may send `work_id` and `result` instead of `job`, `fence` and `counts`.
    """
    return await (commit_commands(call, body) if isinstance(body, list) else commit_command(call, body))


@reports.post("/work/fail", dependencies=[NODE])
async def report_job_failure(call: RequestContext, body: Annotated[FailJob, old_reports.FAILURE]) -> Outcome:
    """Report that a job failed.

    The result is the work item's new status: `pending` if it was requeued, or `failed` if it will not be retried.
    """
    return await commit_command(call, body)


@reports.post("/work/release", dependencies=[NODE])
async def release_unstarted_job(
    call: RequestContext, body: Annotated[ReleaseJob, old_reports.STOP_OR_RELEASE]
) -> Outcome:
    """Release a claimed job that has not started."""
    return await commit_command(call, body)


@reports.post("/work/stop", dependencies=[SUBMIT])
async def stop_job(call: RequestContext, body: Annotated[StopJob, old_reports.STOP_OR_RELEASE]) -> Outcome:
    """Request that a job be stopped.

    The process is given its grace period to exit. Saved results are recorded, and the remaining work is requeued.
    """
    return await commit_command(call, body)


#: How long, and at what interval, to retry when the node that serves a followed log becomes unreachable.
RESUME_TIMEOUT_S, RESUME_INTERVAL_S = 60.0, 0.5
#: Error codes that clear once the node has reconnected to another voter.
TRANSIENT_CODES = NOT_FORWARDED | {"unreachable", "busy"}


async def stream_log_from_other_node(
    call: RequestContext, node: str, path: str, params: dict[str, str], offset: int, *, follow: bool
) -> ForwardedResponse:
    """Stream the log that `node` serves at `path`, skipping the first `offset` bytes. Raises Problem."""

    async def request_log_from_offset(bytes_read: int) -> NodeResponse:
        return await forward_request(
            call, node, ForwardedRequest("GET", path, urlencode({**params, "offset": bytes_read}))
        )

    async def resume_log_stream(bytes_read: int, interruption: StreamInterrupted) -> NodeResponse:
        """Resume an interrupted log stream. Raises StreamInterrupted if the node does not recover in time."""
        deadline_s = call.services.monotonic_s() + RESUME_TIMEOUT_S
        while call.services.monotonic_s() < deadline_s and not call.services.process.closing():
            try:
                response = await request_log_from_offset(bytes_read)
            except Problem as problem:
                interruption = StreamInterrupted(problem.detail)
                if problem.code not in TRANSIENT_CODES:
                    break
            else:
                if response.head.status == 200:
                    return response
                await response.leave()
                interruption = StreamInterrupted(f"the job's node returned HTTP status {response.head.status}")
            await asyncio.sleep(RESUME_INTERVAL_S)
        raise interruption

    current_response = await request_log_from_offset(offset)
    if not follow or current_response.head.status != 200:
        return to_streaming_response(current_response)

    async def stream_log_chunks() -> AsyncGenerator[bytes]:
        nonlocal current_response
        position = LogPosition(offset)
        while True:
            try:
                async with aclosing(current_response.pieces) as parts:
                    async for part in parts:
                        position.advance(part)
                        yield part
                return
            except StreamInterrupted as interruption:
                await current_response.leave()
                current_response = await resume_log_stream(position.offset, interruption)

    async def close_current_response() -> None:
        await current_response.leave()

    return ForwardedResponse(stream_log_chunks(), close_current_response, current_response.head.media_type)
