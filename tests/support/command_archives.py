"""Steps with which lines and `run` commands store results in a `StateMachineCluster`."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.jobs import FailJob
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.types import Output
from tests.support.state_machine import StateMachineCluster, Step, assign_work, complete_job, digest_of, start_job
from tests.support.sweep_steps import end_line, name_lines, place_lines, report_lines


def build_archive(name: str, size_bytes: int = 90) -> Output:
    return Output("lines", digest_of(name), size_bytes, SWEEP_RESULTS)


def complete_with_archive(work: str, archive: Output, peer: str = "a") -> tuple[Step, ...]:
    return assign_work(work, peer), start_job(work), complete_job(work, outputs=(archive,))


def fail_with_archive(work: str, archive: Output, peer: str = "a") -> tuple[Step, ...]:
    def report_failure(cluster: StateMachineCluster) -> Command:
        job = cluster.job(work)
        return FailJob(job.job, job.fence, "user", "it broke", 1, results=archive)

    return assign_work(work, peer), start_job(work), report_failure


def complete_shared_job(*numbers: int, archive: Output, last_archive: Output) -> tuple[Step, ...]:
    """Run lines in one job on the node `a`. The last line has an archive of its own."""
    last_line = name_lines(*numbers)[-1]
    outcomes = (end_line(number, has_results=True) for number in numbers[:-1])
    report = report_lines(last_line, *outcomes, last=numbers[-1], archive=archive)
    return place_lines(*numbers), start_job(last_line), report, complete_job(last_line, outputs=(last_archive,))
