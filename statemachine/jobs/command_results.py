"""Keeps the results of a user's command, which is a command of `run` or a line of a sweep, however its job ends.

The results are one archive of the kind `SWEEP_RESULTS` among the job's outputs. The other outputs of a job that has not
succeeded are its checkpoints.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from statemachine.artifacts import registry as artifact_registry
from statemachine.artifacts import result_copies
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import LIVE_JOB, Actual, Job
from statemachine.txn import Txn
from statemachine.types import Output

#: The outcomes with which a node reports all results. The empty class is a success.
_CLASSES_WITH_RESULTS = frozenset({"", "user", "oom", "timeout", "stopped"})


def find_results(outputs: Sequence[Output]) -> Output | None:
    return next((output for output in outputs if output.kind == SWEEP_RESULTS), None)


def has_produced_nothing(job: Job) -> bool:
    """Return whether a command is known to have ended without output and files, in which case it has no archive."""
    if not job.keeps_results or job.actual in LIVE_JOB or job.actual is Actual.LOST or job.replaced:
        return False
    return job.error_class in _CLASSES_WITH_RESULTS and find_results(job.outputs) is None


def register_archive(txn: Txn, job: Job, archive: Output) -> None:
    """Register an archive of results with its node and the target of its upload as holders."""
    artifact_registry.register_output(txn, archive, txn.work.require(job.work), job)
    if job.output_upload:
        result_copies.register_uploaded_copies(txn, replace(job, outputs=(archive,)), job.output_upload)


def keep_results_of_unsuccessful_job(txn: Txn, name: str, reported_outputs: Sequence[Output]) -> None:
    """Keep the results of a job that has failed or was stopped, or whose item was cancelled before its report."""
    job, archive = txn.jobs.require(name), find_results(reported_outputs)
    if archive is None or not txn.work.require(job.work).is_ad_hoc or not txn.cluster.supports(COMMAND_RESULTS):
        return
    checkpoints = (output for output in job.outputs if output.kind != SWEEP_RESULTS)
    register_archive(txn, txn.jobs.change(name, outputs=(archive, *checkpoints)), archive)
