"""Determines the outcome of a finished job from the exit record, the logs and the result in its directory."""

from __future__ import annotations

import errno
import signal
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from executors.jobs import error_summary, logs
from executors.jobs.job_dir import JobDir
from executors.process import shim_client
from executors.process.shim_client import ExitRecord
from executors.results import (
    classification,
    exit_status,
    launchers,
    outcome,
    stopped_matches,
    summary,
)
from executors.results.classification import LAST_LINES
from executors.results.collect import (
    collect_result,
    has_result_collection_rules,
)
from executors.results.incomplete_outputs import describe_damaged_output, describe_killed_writer
from executors.results.outcome import Failure, Success
from executors.results.output_files import describe_linked_output
from executors.results.pipe_errors import add_pipe_advice, add_pipe_hint_to_command
from executors.results.result_format import NoUsableResult
from executors.results.stopped_outcomes import determine_stopped_job_outcome, determine_stopped_match_outcome
from statemachine.schema.work import Work
from statemachine.settings.templates import Template
from statemachine.work.shared_memory import SHARED_MEMORY

#: The exit codes of a shell for a program that cannot be executed, and for one that does not exist.
EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND = 126, 127


def determine_job_outcome(
    folder: JobDir,
    work: Work,
    template: Template,
    stop_cause: str,
    run_command: Callable[[], bytes],
    *,
    notice: bool = False,
    timeout_ms: int = 0,
    gang_rank: int | None = None,
    is_result_optional: bool = False,
) -> Success | Failure:
    """Determine a finished job's outcome from its directory. Blocks.

    `run_command` runs the template's result command. `timeout_ms` is the job's time limit, which an error may quote.
    `gang_rank` is None unless the job is a member of a gang. With `is_result_optional`, a program that exits
    successfully by itself need not write a result.json.
    """
    exit_record = shim_client.read_exit_record(folder.path)
    if exit_record is not None and exit_status.has_finished_before_stop(exit_record, template):
        stop_cause = ""
        if is_result_optional and folder.read_result_file() is None:
            return outcome.build_success_without_result(exit_record.code)
    verdict = _determine_outcome_of_process(
        folder, work, template, exit_record, stop_cause, run_command, notice, timeout_ms
    )
    if exit_record is not None and (problem := _describe_incomplete_output(folder, template, exit_record, verdict)):
        if exit_status.was_program_stopped(exit_record, stop_cause):
            return classification.classify_job_outcome(exit_record, None, work, template, stop_cause, problem)
        verdict = Failure("no_output", problem, verdict.exit_code)
    if isinstance(verdict, Success) or exit_record is None or stop_cause == "timeout":
        return verdict
    program_failure = _diagnose_failure_behind_launcher(
        folder, work, template, exit_record, stop_cause, notice, gang_rank
    )
    failure = program_failure or verdict
    return add_pipe_advice(failure, folder.path, template) if exit_record.had_pipes else failure


def _describe_incomplete_output(
    folder: JobDir, template: Template, ended: ExitRecord, verdict: Success | Failure
) -> str:
    """Return an error message if an output is cut off or is only a link, or "" if the verdict stands."""
    if isinstance(verdict, Failure):
        return describe_killed_writer(ended) if verdict.error_class == "no_output" else ""
    has_result_file = folder.read_result_file() is not None
    if verdict.stopped and not has_result_file:
        return ""  # Only rules with `partial` have applied, which expect files that are cut off.
    if problem := describe_killed_writer(ended, verdict.outputs):
        return problem
    if not has_result_file and not template.result:
        return ""  # The output rules have verified their files.
    for output in verdict.outputs:
        try:
            link = folder.out / output.path
            if link.is_symlink():
                return describe_linked_output(output.path, str(link.readlink()))
            path = folder.find_output_path(output.path)
            if path is not None and (problem := describe_damaged_output(path, output.kind)):
                return problem
        except OSError:
            continue  # The step that stores the file reports this error.
    return ""


def determine_command_outcome(
    folder: Path, work: Work, template: Template, stop_cause: str, *, notice: bool
) -> Success | Failure:
    """Return the outcome of a job that ran a command line. Blocks. Only the exit status counts, and no result is read.

    The arguments are those of `classify_job_outcome`.
    """
    ended = shim_client.read_exit_record(folder)
    if ended is not None and ended.cause == "exited":
        stop_cause = ""  # The command finished before the stop request reached it.
        if exit_status.has_exited_successfully(ended, template):
            problem = _describe_killed_processes(ended) or describe_killed_writer(ended)
            return Failure("no_output", problem) if problem else outcome.build_success_without_result()
    last_output = logs.read_last_output_lines(folder, LAST_LINES)
    failure = classification.classify_job_outcome(ended, None, work, template, stop_cause, last_output, notice=notice)
    assert isinstance(failure, Failure)  # Every success has a result.
    if ended is not None and ended.cause == "spawn":
        is_missing = f"[Errno {errno.ENOENT}]" in ended.error
        return replace(failure, exit_code=EXIT_NOT_FOUND if is_missing else EXIT_NOT_EXECUTABLE)
    if ended is not None and ended.cause == "lease" and stop_cause != "timeout":
        return replace(failure, error_class="lost")  # The exit code is a response to the stop, not the command's own.
    if ended is not None and ended.had_pipes and work.command:
        failure = add_pipe_hint_to_command(failure, folder, work.command.argv)
    return replace(failure, recurring_class="")


def _describe_killed_processes(ended: ExitRecord) -> str:
    """Any process of a user's command may be the one that does its work, because it declares no outputs."""
    if not ended.killed_processes:
        return ""
    return (
        f"the command ended while {ended.killed_processes} still ran, which was killed; add `wait` at the end of the "
        "command, or stop the helper process"
    )


def _diagnose_failure_behind_launcher(
    folder: JobDir,
    work: Work,
    template: Template,
    ended: ExitRecord,
    stop_cause: str,
    notice: bool,
    gang_rank: int | None,
) -> Failure | None:
    """Return the failure that a failed job would have had without its launcher, or None if its own failure stands."""
    was_stopped = exit_status.was_program_stopped(ended, stop_cause)
    if (was_stopped and gang_rank is None) or template.exit_codes.get(ended.code, "verdict") != "verdict":
        return None
    stderr = logs.read_last_visible_lines(folder.path, "stderr", launchers.MAX_LINES, launchers.MAX_BYTES)
    stdout = logs.read_last_visible_lines(folder.path, "stdout", launchers.MAX_LINES, launchers.MAX_BYTES)
    program = launchers.find_program_exit(ended, stderr, stdout, was_stopped=was_stopped)
    if program is None or exit_status.has_exited_successfully(program.record, template):
        return None
    stdout_tail = _keep_last_lines(program.stdout)
    last_output = error_summary.combine_stderr_and_stdout(_keep_last_lines(program.stderr), stdout_tail)
    failure = classification.classify_failed_exit(program.record, template, last_output, stdout_tail, notice)
    # The other members of a gang can report their connection errors before this launcher has exited, and the job is
    # then stopped. A rank other than 0 succeeds without a result. Only a definite interruption overrides either.
    if was_stopped or (gang_rank and exit_status.has_exited_successfully(ended, template)):
        number = exit_status.get_terminating_signal(program.record)
        was_killed = number == signal.SIGKILL or (number == signal.SIGTERM and not was_stopped)
        was_interrupted = was_killed or failure.error_class in ("oom", SHARED_MEMORY)
        return failure if was_interrupted and program.is_certain else None
    return failure


def _keep_last_lines(output: str) -> str:
    return "\n".join(output[-logs.MAX_LAST_BYTES :].splitlines()[-LAST_LINES:])


def _determine_outcome_of_process(
    folder: JobDir,
    work: Work,
    template: Template,
    exit_record: ExitRecord | None,
    stop_cause: str,
    run_command: Callable[[], bytes],
    notice: bool,
    timeout_ms: int,
) -> Success | Failure:
    """Determine a job's outcome from the exit status of the process that the shim started."""
    is_match = stopped_matches.is_match(work.spec)
    if exit_record is None or not exit_status.was_program_interrupted(exit_record, template, stop_cause):
        verdict = _determine_outcome_from_all_output(
            folder, work, template, exit_record, stop_cause, run_command, notice
        )
    elif is_match:
        return determine_stopped_match_outcome(folder, work, template, exit_record, stop_cause, notice, timeout_ms)
    else:
        verdict = determine_stopped_job_outcome(folder, work, template, exit_record, stop_cause, notice)
    if isinstance(verdict, Failure) or not verdict.stopped:
        return verdict
    if stopped_matches.belongs_to_search(work):
        return Failure("stopped", "the job stopped early, and a search uses only complete results", verdict.exit_code)
    if is_match and not stopped_matches.has_only_whole_groups(verdict, work.spec, template):
        return Failure("stopped", "the match stopped early without reporting whole groups of games", verdict.exit_code)
    return verdict


def _determine_outcome_from_all_output(
    folder: JobDir,
    work: Work,
    template: Template,
    exit_record: ExitRecord | None,
    stop_cause: str,
    run_command: Callable[[], bytes],
    notice: bool,
) -> Success | Failure:
    if (
        exit_record is None
        and not stop_cause
        and (trace := logs.read_last_visible_lines(folder.path, "shim", LAST_LINES).strip())
    ):
        # The shim can fail on a full disk, for example.
        return Failure(
            "infrastructure", error_summary.summarize_process_failure("the job's shim process failed", trace)
        )
    result, no_result_error = folder.read_result_file(), classification.NO_RESULT
    has_succeeded = exit_record is not None and exit_status.has_exited_successfully(exit_record, template)
    if result is None and has_succeeded and has_result_collection_rules(template):
        try:
            required_counts = summary.get_strictly_validated_count_names(work.spec, template)
            result = collect_result(folder.path, template, run_command, required_counts)
        except NoUsableResult as error:
            no_result_error = str(error)
    last_output = logs.read_last_output_lines(folder.path, LAST_LINES)
    stdout_tail = logs.read_last_visible_lines(folder.path, "stdout", LAST_LINES)
    no_result_error = error_summary.summarize_process_failure(no_result_error, last_output)
    return classification.classify_job_outcome(
        exit_record, result, work, template, stop_cause, last_output, no_result_error, stdout_tail, notice
    )
