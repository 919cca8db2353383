"""The output of `work show`."""

from __future__ import annotations

from collections.abc import Iterator

from executors.text.plurals import format_names
from ringrift_cluster.cli.commands.downloads import format_work_item_outputs
from ringrift_cluster.cli.render.explanations import format_explanation
from ringrift_cluster.cli.render.format import format_age, get_first_line, shorten_digest
from ringrift_cluster.cli.render.job_details import JobLabeler, build_jobs_table, format_error_output, format_headline
from ringrift_cluster.cli.render.lineage import format_provenance_lines
from ringrift_cluster.cli.render.table import Fields, Printable
from ringrift_cluster.protocol.work import WorkView
from statemachine.clock import ClusterClock
from statemachine.commands.origins import Creator
from statemachine.schema.work import WorkStatus, get_last_job_id

#: More inputs than this are counted instead of being listed.
MAX_LISTED_INPUTS = 4
_CREATORS = {Creator.PIPELINE: "the pipeline", Creator.ADMIN: "an administrator", Creator.USER: "a user"}


def format_work_item_details(
    value: WorkView, clock: ClusterClock, label_jobs: JobLabeler | None = None
) -> Iterator[Printable]:
    """Yield the item's state, the cause and the next step, then its request, its results and its jobs."""
    item, spec = value.work, value.work.spec
    ended = f" {format_age(item.finished_at_ms, clock)}" if item.finished_at_ms else ""
    yield format_headline(spec.work, item.status, ended)
    cause, *other_reasons = format_explanation(value.why)
    last_reason = get_first_line(item.reason)
    rank_option = " [--rank N]" if value.members else ""
    log_name = spec.work if item.line else get_last_job_id(item)  # A running line may have no job of its own.
    log_command = f"`ringrift-node logs {log_name}{rank_option}`" if item.grants or value.jobs else ""
    has_failed = item.status is WorkStatus.FAILED
    provenance = (
        format_provenance_lines(
            value.derivation, value.names, item.finished_at_ms or clock.now_ms, value.currency, clock
        )
        if value.derivation
        else ()
    )
    yield Fields(
        {
            "Cause": "" if cause == f"it is {item.status}" else cause,
            "Result": "lost, because no copy of an output file remains" if value.is_result_lost else "",
            "Other reasons": "; ".join(reason.strip() for reason in other_reasons),
            "Last attempt": "" if last_reason in cause else last_reason,
            "Next" if has_failed else "Log": log_command,
            "Debug locally": f"`ringrift-node jobs rerun {spec.work}`" if has_failed and value.jobs else "",
            "Retry": f"`ringrift-node jobs retry {spec.work}`" if has_failed or value.is_result_lost else "",
            "Name": "" if value.name == spec.work else value.name,
            "Added by": _CREATORS.get(item.origin.creator, "") if item.origin else "",
            "Type": spec.work_type,
            "Config": spec.config,
            "Command": value.command or item.line or "",
            "Template": "" if item.is_of_sweep else spec.template,
            "Priority": spec.priority,
            "Attempts": f"{item.attempts} of {spec.max_attempts}",
            "Failed on": [*dict.fromkeys(item.failed_on)],
            "Parameters": spec.params,
            "Depends on": spec.depends_on,
            "Inputs": _describe_inputs(value),
            **{label.capitalize(): text for label, text in provenance},
            **({"Code": value.code} if value.code else {}),
            "Checkpoint": _describe_checkpoint_use(value),
            "Counts": item.counts,
            "Metrics": item.metrics,
            "Outputs": format_work_item_outputs(value),
            "Reproduces": _describe_model_reproduction(value),
        }
    )
    jobs = value.members or value.jobs
    # The fields already describe the only job of a failed item.
    if len(jobs) > (1 if has_failed else 0):
        yield ""
        yield build_jobs_table(jobs, clock, label_jobs, value.unreachable_jobs)
    failed_members = [member for member in value.members if member.gang and member.gang.failure]
    errors = {job.error: job.job for job in failed_members or value.jobs[:1] if job.error} or {item.reason: spec.work}
    for error, source in errors.items():
        yield from format_error_output(source, error)


def _describe_inputs(value: WorkView) -> str:
    """List the item's input files, models first, each model with its display name."""
    files = sorted(value.work.spec.inputs, key=lambda file: file.digest not in value.names)
    names = [f"{file.name} ({value.names[file.digest]})" if file.digest in value.names else file.name for file in files]
    text = format_names(names, MAX_LISTED_INPUTS, total=len(value.work.reads))
    if expired_count := value.work.expired_inputs:
        return f"{text}; the list of {expired_count} deleted files has expired"
    return text


def _describe_checkpoint_use(value: WorkView) -> str:
    """Describe from which checkpoint the last job with a checkpoint started, and why."""
    return next((f"{job.job} {job.resumed.reason}" for job in value.jobs if job.resumed), "")


def _describe_model_reproduction(value: WorkView) -> str:
    """Describe which model a work item reproduces, and whether the result is identical."""
    if not (reproduction := value.work.reproduces):
        return ""
    name = value.names.get(reproduction.model, shorten_digest(reproduction.model))
    if value.job is None:
        return name
    output_digests = [output.digest for output in value.job.outputs if output.kind == "model"]
    if not output_digests:
        return name
    if reproduction.model in output_digests:
        return f"{name}, identical byte for byte"
    return f"{name}, but the result differs: {output_digests[0]}"
