"""An item of any kind in a `StateMachineCluster`, with the reports that its node would send."""

from __future__ import annotations

from typing import Any

from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.sweeps import LineOutcome, ReportLines
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.types import Output
from tests.guarantees.kinds import COMMANDS, SWEEP, Kind, build_placement, build_request, name_neighbor
from tests.support.state_machine import StateMachineCluster, digest_of

#: The exit code of a program that has failed.
EXIT_CODE = 3


class ReportedItem:
    """Queues the item `grid-NUMBER`. The other line of a shared job has the same outcome if it runs."""

    def __init__(self, cluster: StateMachineCluster, kind: Kind, number: int = 1, **options: Any) -> None:
        self.cluster, self.kind, self.name = cluster, kind, f"{SWEEP}-{number}"
        cluster.apply_steps(*build_request(kind, number=number, **options))

    @property
    def row(self) -> Work:
        return self.cluster.state.work[self.name]

    @property
    def job(self) -> Job:
        return self.cluster.job(self.name)

    def build_output(self, name: str, template_kind: str = "report") -> Output:
        return Output("result", digest_of(name), 90, SWEEP_RESULTS if self.kind in COMMANDS else template_kind)

    def start(self, node: str = "a", *, is_node_faulty: bool = False) -> Job:
        """Start the next job. A node restores the checkpoint that the cluster offers."""
        cluster = self.cluster
        cluster.advance_time(self.row.ready_at_ms - cluster.now_ms, [node])
        cluster.apply_steps(*build_placement(cluster.state, self.kind, self.name, node))
        job = self.job
        if checkpoint := self.find_offered_checkpoint():
            cluster.apply_steps(ReportResume(job.job, job.fence, checkpoint, _describe_checkpoint(checkpoint)))
        cluster.apply_steps(ReportJob(job.job, job.fence, "running"))
        if self.kind is Kind.LAST_LINE and job.work != self.name:
            outcome = _build_outcome(name_neighbor(self.name), "user" if is_node_faulty else "")
            cluster.apply_steps(ReportLines(job.job, job.fence, (outcome,), last_line=self.name))
        return self.job

    def find_offered_checkpoint(self) -> str:
        assignments = queries.node_job_assignments(self.cluster.state, self.job.peer)
        (checkpoint,) = (assignment.checkpoint for assignment in assignments if assignment.job.job == self.job.job)
        return checkpoint.digest if checkpoint else ""

    def save_checkpoint(self, name: str, *, is_final: bool = False) -> None:
        job, digest = self.job, digest_of(name)
        if job.work != self.name:
            self.cluster.apply_steps(ReportLines(job.job, job.fence, last_line=self.name))  # A checkpoint ends sharing.
        self.cluster.apply_steps(SaveCheckpoint2(job.job, job.fence, digest, 5, _describe_checkpoint(digest), is_final))

    def build_reports(self, job: Job, error_class: str = "", output: Output | None = None) -> list[Command]:
        """Return the reports about a job's end. An empty `error_class` means success."""
        key, line_reports = (job.job, job.fence), []
        if self.kind is Kind.FIRST_LINE and job.work != self.name:
            if error_class in ("", "user"):
                outcome = _build_outcome(self.name, error_class, has_results=output is not None)
                line_reports, output = [ReportLines(*key, (outcome,), output, name_neighbor(self.name))], None
            else:
                line_reports = [ReportLines(*key, last_line=self.name)]  # An interrupted line ends its job.
        if error_class:
            return [*line_reports, FailJob(*key, error_class, "it broke", EXIT_CODE, results=output)]
        return [*line_reports, CompleteJob(*key, outputs=(output,) if output else ())]

    def end(self, error_class: str = "", output: Output | None = None) -> None:
        self.cluster.apply_steps(*self.build_reports(self.job, error_class, output))

    def run(self, node: str = "a", error_class: str = "", output: Output | None = None) -> None:
        self.start(node, is_node_faulty=error_class == "user")
        self.end(error_class, output)


def _build_outcome(name: str, error_class: str, *, has_results: bool = False) -> LineOutcome:
    if error_class:
        return LineOutcome(name, 1, EXIT_CODE, error_class, "it broke", has_results)
    return LineOutcome(name, 1, has_results=has_results)


def _describe_checkpoint(digest: str) -> CheckpointContents:
    return CheckpointContents(digest[:16], digest[:16])
