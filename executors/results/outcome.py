"""The outcome of a finished job, which is a `Success` or a `Failure`. `classification` lists the error classes."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from executors.jobs.job_secrets import list_job_secrets, mask_job_secrets, mask_node_secrets
from executors.results.result_format import ResultOutput
from executors.text.secret_masks import mask_message
from statemachine.commands.jobs import FailJob
from statemachine.schema.jobs import Job
from statemachine.types import MatchResult

MAX_ERROR_CHARS = 4000


@dataclass(frozen=True, slots=True)
class Success:
    """A valid job result, which is published once its output files are in the artifact store."""

    counts: dict[str, int]
    metrics: dict[str, str]
    outputs: tuple[ResultOutput, ...]
    match: MatchResult | None
    stopped: bool
    exit_code: int

    def mask_secrets(self, folder: Path) -> Success:
        """Return the result as it may leave the node. Blocks."""
        secrets = list_job_secrets(folder) if self.metrics else {}
        return replace(self, metrics={name: mask_message(value, secrets) for name, value in self.metrics.items()})


@dataclass(frozen=True, slots=True)
class Failure:
    error_class: str
    error: str
    exit_code: int = 0
    #: The class to report instead if the failure keeps recurring on the node, or "" if the class is final.
    recurring_class: str = ""

    def mask_secrets(self, folder: Path) -> Failure:
        """Return the failure as it may leave the node. Blocks."""
        return replace(self, error=mask_job_secrets(self.error, folder))

    def build_fail_job_command(self, job: Job, at_ms: int) -> FailJob:
        error = mask_node_secrets(self.error)[:MAX_ERROR_CHARS] or "the job failed without an error message"
        return FailJob(job.job, job.fence, self.error_class, error, self.exit_code, at_ms)


def build_success_without_result(exit_code: int = 0) -> Success:
    """Return the outcome of a program whose exit code is its whole result."""
    return Success({}, {}, (), None, stopped=False, exit_code=exit_code)
