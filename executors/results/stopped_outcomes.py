"""Reads the outcome of an interrupted program from its directory, under `stopped_jobs` or `stopped_matches`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import msgspec

from executors.jobs import logs
from executors.jobs.job_dir import JobDir
from executors.process.shim_client import ExitRecord
from executors.results import (
    classification,
    exit_status,
    result_format,
    stopped_jobs,
    stopped_matches,
)
from executors.results.classification import LAST_LINES
from executors.results.collect import (
    SUMMARY_SEARCH_TIMEOUT_S,
    collect_partial_result,
    merge_summary_values,
)
from executors.results.outcome import Failure, Success
from executors.results.output_files import add_files_to_result
from executors.results.result_format import NoUsableResult, ResultFile
from executors.results.validation import parse_and_validate_result_file
from statemachine.schema.work import Work
from statemachine.settings.templates import Template


def determine_stopped_job_outcome(
    folder: JobDir, work: Work, template: Template, ended: ExitRecord, stop_cause: str, notice: bool
) -> Success | Failure:
    """Return the partial result of an interrupted program, or the failure with which its item is requeued."""
    result, problem = folder.read_result_file(), ""
    if result is not None and (problem := stopped_jobs.explain_unusable_result_file(result, ended, template)):
        result = None
    if stop_cause == "timeout" and template.state:
        # Later jobs would reach the limit too, and all would start from the same state.
        result, problem = None, "the training state would not advance"
    elif result is None and any(rule.partial for rule in template.outputs):
        try:
            rules = stopped_jobs.select_partial_rules(work, template, ended)
            result = collect_partial_result(folder.path, template, rules)
        except NoUsableResult as error:
            problem = str(error)
    code = exit_status.get_exit_code(ended)
    verdict = parse_and_validate_result_file(result, work, template, code, problem, whole=False)
    if isinstance(verdict, Success):
        return _add_stop_cause_metric(verdict, stop_cause)
    last_output = logs.read_last_output_lines(folder.path, LAST_LINES)
    stdout_tail = logs.read_last_visible_lines(folder.path, "stdout", LAST_LINES)
    failure = classification.classify_job_outcome(
        ended, None, work, template, stop_cause, last_output, stdout=stdout_tail, notice=notice
    )
    assert isinstance(failure, Failure)  # Every success has a result.
    return replace(failure, error=stopped_jobs.add_refusal_to_error(failure.error, verdict.error))


def determine_stopped_match_outcome(
    folder: JobDir, work: Work, template: Template, ended: ExitRecord, stop_cause: str, notice: bool, timeout_ms: int
) -> Success | Failure:
    """Return the last sound result of a match that a signal stopped, or a failure if there is none."""
    if not stopped_matches.belongs_to_search(work):
        code = exit_status.get_exit_code(ended)
        for result in _iter_results_of_stopped_match(folder, template, ended):
            verdict = parse_and_validate_result_file(result, work, template, code, "", whole=False)
            if isinstance(verdict, Success) and stopped_matches.has_only_whole_groups(verdict, work.spec, template):
                if not exit_status.has_exited_successfully(ended, template):
                    verdict = replace(verdict, stopped=True)
                return _add_stop_cause_metric(verdict, stop_cause)
    if ended.after_stop is None and not exit_status.was_program_stopped(ended, stop_cause):
        last_output = logs.read_last_output_lines(folder.path, LAST_LINES)  # The program may have signaled itself.
    else:
        last_output = stopped_matches.read_last_lines_before_stop(folder.path, ended)
    if stop_cause == "timeout":
        return stopped_matches.build_time_limit_failure(work, timeout_ms, last_output, exit_status.get_exit_code(ended))
    return classification.classify_job_outcome(ended, None, work, template, stop_cause, last_output, notice=notice)


def _iter_results_of_stopped_match(folder: JobDir, template: Template, ended: ExitRecord) -> Iterator[bytes]:
    """Yield each result that the stop signal cannot have affected, newest first, in the format of result.json."""
    result = folder.read_result_file()
    if result is not None and stopped_matches.is_result_file_unaffected_by_stop(result, ended):
        yield result
    outputs = None
    for values in stopped_matches.iter_summaries_before_stop(folder.path, template, ended, SUMMARY_SEARCH_TIMEOUT_S):
        if outputs is None:
            # The result of a match is its score, which counts without any file.
            rules = tuple(msgspec.structs.replace(rule, optional=True) for rule in template.outputs if rule.partial)
            try:
                outputs = add_files_to_result(folder.path, rules, ResultFile(), completed=False).outputs
            except NoUsableResult, OSError:
                return
        # The counts of the files are ignored, because the files may contain later games than the summary line.
        yield msgspec.json.encode(merge_summary_values(ResultFile(outputs=outputs, stopped=True), values))


def _add_stop_cause_metric(success: Success, stop_cause: str) -> Success:
    """Record that the time limit stopped a job. The cluster knows the reason only for a stop that it requested."""
    if stop_cause != "timeout" or not success.stopped or len(success.metrics) >= result_format.MAX_METRICS:
        return success
    return replace(success, metrics={**success.metrics, "stopped_by": "time limit"})
