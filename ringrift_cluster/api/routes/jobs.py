"""Jobs: what runs where, their logs, and the reports of whoever runs them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from itertools import islice
from typing import Annotated
from urllib.parse import urlencode

from fastapi import APIRouter, Response
from msgspec import Meta, Struct
from starlette.responses import StreamingResponse

from executors.jobs.logs import Logs, NoLogs, Stream
from executors.tracking.reader import curves
from executors.tracking.recorder import run_name
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import NODE, READ, STREAM, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.forward import (
    NOT_FORWARDED,
    ForwardedAnswer,
    ForwardedRequest,
    ForwardedResponse,
    as_response,
    forward_request,
    is_other_node,
)
from ringrift_cluster.api.openapi import produces, refuses
from ringrift_cluster.api.reads import page_of, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit, commit_all
from ringrift_cluster.compat import reports as old_reports
from ringrift_cluster.protocol.base import Outcome, Outcomes, View
from ringrift_cluster.protocol.jobs import JobFilter, JobList, JobLosses, JobView, LossQuery, Start
from ringrift_cluster.protocol.problems import BrokenOff, Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, RenewJobs, ReportJob, StopJob
from statemachine.errors import Code
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.state import State

router = APIRouter(tags=["jobs"], route_class=ApiRoute)
reports = APIRouter(tags=["work"], route_class=ApiRoute)


@router.get("/jobs", dependencies=[READ])
def listing(state: CurrentState, query: Query[JobFilter]) -> JobList:
    """What runs."""

    def keep(row: Job) -> bool:
        return (
            query.peer in ("", row.peer) and query.work_type in ("", row.work_type) and query.config in ("", row.config)
        )

    held = state.index.live_jobs
    names = held.get(query.peer, {}) if query.peer else (name for jobs in held.values() for name in jobs)
    total = state.index.live_total
    if not query.ended:
        # By name, so that a page goes on where the one before ended although jobs begin and end meanwhile.
        rows = (state.jobs[name] for name in sorted(name for name in names if name > query.after))
        found = list(islice(filter(keep, rows), query.limit + 1))
        active = found[: query.limit]
        return JobList(active, total, [], active[-1].job if len(found) > query.limit else "")
    active = [] if query.after else list(islice(filter(keep, map(state.jobs.__getitem__, names)), query.limit))
    ended, after = page_of(state.jobs, query, lambda row: row.actual not in LIVE_JOB and keep(row))
    return JobList(active, total, ended, after)


class LogQuery(Struct, frozen=True, forbid_unknown_fields=True):
    tail: Annotated[int, Meta(ge=0, le=100_000, description="How many of the last lines.")] = 200
    follow: Annotated[bool, Meta(description="The whole file, then what is added to it until the attempt is over.")] = (
        False
    )
    offset: Annotated[int, Meta(ge=0, le=2**53, description="With `follow`: bytes that were read already.")] = 0
    stream: Annotated[Stream, Meta(description="What the program printed, or the lines of its shim.")] = "stdout"


@router.get(
    "/jobs/{job_id:any}/log",
    dependencies=[READ, STREAM],
    responses=produces({"text/plain": "Lines of the log, oldest first."}, "unreachable"),
)
async def log(call: CurrentCall, job_id: str, query: Query[LogQuery]) -> StreamingResponse:
    """A job's log.

    Any node answers: it asks the node that runs (or ran) the job, which may be one that nobody can dial.
    """
    try:
        await asyncio.to_thread(call.services.files.logs.folder, job_id)
    except NoLogs:
        return await _forwarded_log(call, job_id, query)
    chunks = _kept(call.services.files.logs, job_id, query)
    return StreamingResponse(chunks, media_type="text/plain; charset=utf-8")


async def _kept(logs: Logs, job_id: str, query: LogQuery) -> AsyncIterator[bytes]:
    try:
        if query.follow:
            async for chunk in logs.follow(job_id, query.stream, offset=query.offset):
                yield chunk
        else:
            text = await asyncio.to_thread(logs.tail, job_id, query.stream, query.tail)
            yield text.encode()
    except NoLogs:
        # Its retention ended between the look and the read.
        return


async def _forwarded_log(call: Call, job_id: str, query: LogQuery) -> ForwardedResponse:
    """The log from the node that ran the job."""
    node = await read_state(call, lambda state: _log_node(state, _job(state, job_id).peer))
    if RELAYED_CALLER in call.scope or node == call.services.replica.status().node_id:
        raise Problem(Code.NOT_FOUND, f"node {node!r} keeps no log of job {job_id!r} (any more)")
    shown = {"stream": query.stream, "tail": str(query.tail), "follow": "true" if query.follow else "false"}
    return await forward_log(call, node, f"/jobs/{job_id}/log", shown, query.offset, follow=query.follow)


@router.get("/jobs/{job_id:any}/losses", dependencies=[READ], responses=refuses("unreachable"))
async def losses(call: CurrentCall, job_id: str, query: Query[LossQuery]) -> JobLosses | Response:
    """The losses of a training, also while it runs.

    Any node answers: it asks the node that runs (or ran) the job. What earlier attempts said there comes along.
    """
    row, node = await read_state(call, lambda state: (row := _job(state, job_id), _log_node(state, row.peer)))
    if RELAYED_CALLER not in call.scope and is_other_node(call, node):
        request = ForwardedRequest("GET", f"/jobs/{job_id}/losses", urlencode({"most": query.most}))
        return as_response(await forward_request(call, node, request))
    points = await asyncio.to_thread(call.services.files.losses.points, row.config, row.work)
    began_ms = round(points[0].at_s * 1000) if points else 0
    return JobLosses(row.config, run_name(row.config, row.work), began_ms, curves(points, query.most))


@router.get("/jobs/{job_id:any}", dependencies=[READ])
def show(state: CurrentState, job_id: str, query: Query[View]) -> JobView:
    """One attempt."""
    row = _job(state, job_id)
    return JobView(row, state.work.get(row.work))


def _log_node(state: State, peer: str) -> str:
    """The node that has the logs of a peer's jobs: a host without an agent has none, its gateway has them."""
    host = state.host(peer)
    return peer if host is None else host.gateway


def _job(state: State, job_id: str) -> Job:
    row = state.jobs.get(job_id)
    if row is None:
        raise Problem(Code.NOT_FOUND, f"no job {job_id!r} is known; it may be past its retention")
    return row


# The bodies of reports are commands of the state machine.


@reports.post("/work/start", dependencies=[NODE])
async def start(call: CurrentCall, body: Body[Annotated[Start, old_reports.START]]) -> Outcome:
    """The attempt starts.

    `running` burns the item's attempt. The result is what the cluster wants of the job: run or stop.
    """
    return await commit(call, ReportJob(job=body.job, fence=body.fence, actual=body.actual, at_ms=body.at_ms))


@reports.post("/work/renew", dependencies=[NODE])
async def renew(call: CurrentCall, body: Body[RenewJobs]) -> Outcome:
    """Extend the leases of claimed jobs.

    The result lists jobs whose fence is `over` (drop them) and jobs that should `stop`.
    """
    return await commit(call, body)


@reports.post("/work/complete", dependencies=[NODE])
async def complete(
    call: CurrentCall, body: Body[Annotated[CompleteJob | list[CompleteJob], old_reports.COMPLETION]]
) -> Outcome | Outcomes:
    """The attempt succeeded.

    Totals, files and match results count together and once; a repeat is answered like the first.

    The body is one completion or a list of up to 1000, which are answered with one result each. A worker that
    claimed its item once may send `work_id` and a `result` instead of `job`, `fence` and `counts`.
    """
    return await (commit_all(call, body) if isinstance(body, list) else commit(call, body))


@reports.post("/work/fail", dependencies=[NODE])
async def fail(call: CurrentCall, body: Body[Annotated[FailJob, old_reports.FAILURE]]) -> Outcome:
    """The attempt failed.

    The result is where the item went: back to `pending`, or `failed` for good.
    """
    return await commit(call, body)


@reports.post("/work/release", dependencies=[NODE])
async def release(call: CurrentCall, body: Body[Annotated[ReleaseJob, old_reports.ORDER]]) -> Outcome:
    """Hand an attempt back that never started."""
    return await commit(call, body)


@reports.post("/work/stop", dependencies=[SUBMIT])
async def stop(call: CurrentCall, body: Body[Annotated[StopJob, old_reports.ORDER]]) -> Outcome:
    """Ask for an attempt to be stopped.

    The process gets its grace; what it kept counts, and the rest of its item returns to the queue.
    """
    return await commit(call, body)


#: a followed log whose node is gone is asked for again for so long
RESUME_S, AGAIN_S = 60.0, 0.5
#: refusals that pass when the node has found another voter
TEMPORARY = NOT_FORWARDED | {"unreachable", "busy"}


async def forward_log(
    call: Call, node: str, path: str, shown: dict[str, str], offset: int, *, follow: bool
) -> ForwardedResponse:
    """Answer with the log that `node` has at `path`; `offset` bytes of it were read already. Raises Problem."""

    async def ask(read: int) -> ForwardedAnswer:
        return await forward_request(call, node, ForwardedRequest("GET", path, urlencode({**shown, "offset": read})))

    async def ask_again(read: int, broken: BrokenOff) -> ForwardedAnswer:
        """The rest of a log that broke off. Raises BrokenOff when its node does not come back."""
        until_s = call.services.monotonic_s() + RESUME_S
        while call.services.monotonic_s() < until_s and not call.services.process.closing():
            try:
                found = await ask(read)
            except Problem as problem:
                broken = BrokenOff(problem.detail)
                if problem.code not in TEMPORARY:
                    break
            else:
                if found.head.status == 200:
                    return found
                await found.leave()
                broken = BrokenOff(f"its node answers {found.head.status}")
            await asyncio.sleep(AGAIN_S)
        raise broken

    present = await ask(offset)
    if not follow or present.head.status != 200:
        return as_response(present)

    async def pieces() -> AsyncGenerator[bytes, None]:
        nonlocal present
        read = offset
        while True:
            try:
                async with aclosing(present.pieces) as parts:
                    async for part in parts:
                        read += len(part)
                        yield part
                return
            except BrokenOff as broken:
                await present.leave()
                present = await ask_again(read, broken)

    async def leave() -> None:
        await present.leave()

    return ForwardedResponse(pieces(), leave, present.head.media_type)
