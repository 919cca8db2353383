"""Operations on work items, jobs and scheduling."""

from __future__ import annotations

from collections.abc import Sequence

from executors.text.log_gaps import LogPosition
from ringrift_cluster.client.errors import OutcomeUnknown
from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import (
    PAUSE_S,
    JsonLinesDecoder,
    OperationGroup,
    fill_in_missing_id,
    operation,
    stream_operation,
)
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import EmitValueStep, Flow, Next, StreamFlow, Wait
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.jobs import JobFilter, JobList, JobLosses, JobView, LossQuery, Start
from ringrift_cluster.protocol.pipeline import PipelineStatus
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.reruns import RerunSpec
from ringrift_cluster.protocol.schedule import NodeRanking, OfWork, Schedule
from ringrift_cluster.protocol.trials import Ended, NotTried, Seen, Try
from ringrift_cluster.protocol.wire import encode_request
from ringrift_cluster.protocol.work import (
    Added,
    AddedItems,
    Claim,
    Claimed,
    Dismiss,
    NewItems,
    NewWork,
    PendingItems,
    PendingPage,
    WorkFilter,
    WorkItems,
    WorkView,
)
from statemachine.commands.jobs import CompleteJob, FailJob, RenewJobs
from statemachine.query_results import Why
from statemachine.types import Counts, JobProgress, MatchResult, Output, Params


class WorkOperations(OperationGroup):
    @operation
    def work_add(self, item: NewWork) -> Flow[Added]:
        """Queue a work item. An ID is generated if none is given, so that retries do not create duplicates."""
        return self.session.send_write(
            "/work/add", Added, fill_in_missing_id(self.session, item, "work_id", item.work_type)
        )

    @operation
    def work_add_many(self, items: Sequence[NewWork]) -> Flow[AddedItems]:
        """Queue several work items, up to 500 per Raft log entry, and return a separate result for each.

        After OutcomeUnknown, some of the items may already be queued. Retry with the same IDs to add the rest.
        """
        return self.session.send_write(
            "/work/add",
            AddedItems,
            NewItems([fill_in_missing_id(self.session, item, "work_id", item.work_type) for item in items]),
        )

    @filter_operation(WorkFilter)
    def work_list(self, query: WorkFilter = WorkFilter()) -> Flow[WorkItems]:
        """List the work items that match a filter."""
        return self.session.get("/work", WorkItems, query)

    @operation
    def work(self, work_id: str, view: View = View()) -> Flow[WorkView]:
        """Return a work item, the reason for its status, and its current or most recent job."""
        return self.session.get(build_resource_path("work", work_id), WorkView, view)

    @operation
    def why(self, work_id: str, view: View = View()) -> Flow[Why]:
        """Explain the current status of a work item."""
        response = yield from self.session.get(build_resource_path("work", work_id), WorkView, view)
        return response.why

    @filter_operation(PendingPage)
    def pending(self, query: PendingPage = PendingPage()) -> Flow[PendingItems]:
        """List the pending work items, most urgent first."""
        return self.session.get("/work/pending", PendingItems, query)

    @operation
    def work_claim(
        self,
        node_id: str,
        *,
        work_types: Sequence[str] = (),
        configs: Sequence[str] = (),
        max_items: int = 1,
        claim_id: str = "",
    ) -> Flow[Claimed]:
        """Claim the most urgent pending work items. A retry with the same claim ID returns the same items."""
        claim = Claim(
            node_id=node_id,
            claim_id=claim_id or f"claim-{self.session.new_id()}",
            work_types=tuple(work_types),
            configs=tuple(configs),
            max_items=max_items,
        )
        return self.session.send(claim)

    @operation
    def work_start(self, job: str, fence: int) -> Flow[Outcome]:
        """Report that a claimed job's process has started."""
        return self.session.send(Start(job, fence))

    @operation
    def work_renew(self, held: Sequence[JobProgress]) -> Flow[Outcome]:
        """Extend the leases of claimed jobs."""
        return self.session.send_command("/work/renew", RenewJobs(jobs=tuple(held)))

    @operation
    def work_complete(
        self,
        job: str,
        fence: int,
        *,
        counts: Counts | None = None,
        metrics: Params | None = None,
        outputs: Sequence[Output] = (),
        match: MatchResult | None = None,
    ) -> Flow[Outcome]:
        """Report that a job succeeded. Its counts, outputs and match result are recorded atomically, exactly once."""
        body = CompleteJob(
            job=job, fence=fence, counts=counts or {}, metrics=metrics or {}, outputs=tuple(outputs), match=match
        )
        return self.session.send_command("/work/complete", body)

    @operation
    def work_fail(self, job: str, fence: int, error: str, *, error_class: str = "user") -> Flow[Outcome]:
        """Report that a claimed job failed. `fence` is the job's fencing token."""
        body = FailJob(job=job, fence=fence, error_class=error_class, error=error)
        return self.session.send_command("/work/fail", body)

    @operation
    def work_dismiss(
        self,
        work_id: str | None = None,
        *,
        config: str | None = None,
        work_type: str | None = None,
        everything: bool = False,
        reason: str = "",
    ) -> Flow[Outcome]:
        """Dismiss the alert of one failed item, of a config or work type, or of all items. The result is a count."""
        body = Dismiss(work_id=work_id, config=config, work_type=work_type, all=everything, reason=reason)
        return self.session.send(body)

    @filter_operation(JobFilter)
    def jobs(self, query: JobFilter = JobFilter()) -> Flow[JobList]:
        """List the jobs that match a filter."""
        return self.session.get("/jobs", JobList, query)

    @operation
    def job(self, job_id: str, view: View = View()) -> Flow[JobView]:
        """Return one job."""
        return self.session.get(build_resource_path("jobs", job_id), JobView, view)

    @operation
    def job_rerun_spec(self, job_id: str, view: View = View()) -> Flow[RerunSpec]:
        """Return the template, parameters and files of a job, or of a work item's last failed job. See `download`."""
        return self.session.get(f"{build_resource_path('jobs', job_id)}/rerun", RerunSpec, view)

    @operation
    def job_losses(self, job_id: str, *, most: int = 300) -> Flow[JobLosses]:
        """Return the losses and other scalars of a training job so far, with at most `most` values per curve."""
        return self.session.get(f"{build_resource_path('jobs', job_id)}/losses", JobLosses, LossQuery(most=most))

    @stream_operation
    def job_log(
        self,
        job_id: str,
        *,
        tail: int | None = None,
        follow: bool = False,
        stream: str = "stdout",
        offset: int = 0,
        exact: bool = False,
    ) -> StreamFlow[bytes]:
        """Stream the last `tail` lines of a job's log, by default 200. With `follow`, also stream any new output.

        With `follow` and without `tail`, the log starts at `offset`, the number of bytes of the job's output to skip,
        including discarded ones. A line marks each gap in the log, and names the offset at which the log continues.
        Secrets are masked, unless you set `exact` for a job of `run` or of a sweep's line.
        """
        path, params = f"{build_resource_path('jobs', job_id)}/log", {"stream": stream}
        if tail is not None and follow and not offset:
            offset = yield from self.session.get(path, int, stream=stream, tail=str(tail), locate=True)
        elif tail is not None:
            params["tail"] = str(tail)
        params["follow"] = "true" if follow else "false"
        if exact:
            params["exact"] = "true"
        position = LogPosition(offset)
        while True:
            resumed_params = {**params, "offset": str(position.offset)} if position.offset else params
            yield from self.session.open(path, resumed_params)
            while isinstance(chunk := (yield Next()), bytes):
                position.advance(chunk)
                yield EmitValueStep(chunk)
            if chunk is None or not follow:
                return
            yield Wait(PAUSE_S)

    @operation
    def schedule(self, view: View = View()) -> Flow[Schedule]:
        """Return which games are scheduled next, on which nodes, and why."""
        return self.session.get("/schedule", Schedule, view)

    @filter_operation(OfWork)
    def node_ranking(self, query: OfWork = OfWork()) -> Flow[NodeRanking]:
        """Rank the nodes by scheduling preference for a work item of the given type and config."""
        return self.session.get("/schedule/nodes", NodeRanking, query)

    @operation
    def pipeline(self, view: View = View()) -> Flow[PipelineStatus]:
        """Return the status of each pipeline stage, including what it is waiting for."""
        return self.session.get("/pipeline/status", PipelineStatus, view)

    @stream_operation
    def try_template(self, wanted: Try) -> StreamFlow[Seen]:
        """Start a trial run of a job template and stream the node's reports. An interrupted run is not retried."""
        yield from self.session.open("/workload/try", {}, body=encode_request(wanted))
        lines = JsonLinesDecoder[Seen](Seen, "a line of the trial run's output")
        while isinstance(chunk := (yield Next()), bytes):
            for report in lines.decode_chunk(chunk):
                yield EmitValueStep(report)
                if isinstance(report, Ended | NotTried):
                    return
        raise OutcomeUnknown(
            ProblemDocument("outcome_unknown", "the trial run was interrupted: the connection to its node was lost")
        )
