"""Builds a result for programs that do not write a result.json.

The result is assembled from these job template fields, and then validated like a result.json:

    outputs   files that match a glob pattern, with counts of their contents
    summary   values from the last output line that matches a regular expression
    result    a command that runs after the program succeeds and prints the result as one JSON object

Each required output rule must match a file, and must yield a nonzero count if it defines one. Nothing is counted twice:
a file belongs to the first rule that it matches, and a count from files overrides a count from printed output.
"""

from __future__ import annotations

import hashlib
import signal
import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import islice
from pathlib import Path

import msgspec
import regex

from executors.game_records import duplicates
from executors.game_records.counting import RecordCountError, count_records, truncate_partial_line
from executors.jobs import error_summary, logs, output_lines, output_patterns
from executors.jobs.job_dir import MAX_RESULT_BYTES, JobDir
from executors.process import control as process_control
from executors.process import shim_client
from executors.process.shim_client import ExitRecord
from executors.results import classification, exit_status, launchers, outcome, result_format, stopped_matches, summary
from executors.results.exit_status import TERMINATED
from executors.results.outcome import Failure, Success
from executors.results.result_format import ResultFile, ResultOutput
from executors.results.summary import SummaryCountsAndMetrics
from executors.storage import directory_archive
from executors.text import decoder_errors
from executors.text.natural_order import numeric_sort_key
from statemachine.errors import UNDECODABLE
from statemachine.schema.artifacts import RECORDS
from statemachine.schema.work import Work
from statemachine.settings.templates import OutputRule, Template
from statemachine.work.shared_memory import SHARED_MEMORY

#: Timeout for a template's result command.
RESULT_COMMAND_TIMEOUT_S = 60.0
#: Time limit for searching a job's output for the summary line.
SUMMARY_SEARCH_TIMEOUT_S = 10.0
LAST_LINES = 20
MAX_OUTPUTS = 1024
#: Maximum number of files listed per rule. It is high enough to detect that `MAX_OUTPUTS` is exceeded.
MAX_LISTED = 4 * MAX_OUTPUTS
#: Maximum length of an output's path, which is the limit of `types.Short`.
MAX_NAME_CHARS = 256
#: Subdirectories of the job directory, other than out/, in which an output rule may match files.
OTHER_DIRS = ("tree", "home")
#: Maximum number of characters of a line that an error message quotes.
MAX_QUOTED_CHARS = 200
#: Suffixes of the auxiliary files that SQLite creates next to a database.
_SQLITE_FILES = ("-wal", "-shm", "-journal")


class NoUsableResult(Exception):  # noqa: N818
    """A job produced no usable result. The message gives the reason."""


def has_result_collection_rules(template: Template) -> bool:
    """Return whether the template defines how to collect a result without a result.json."""
    return bool(template.outputs or template.summary or template.result)


def kill_leftover_processes(folder: Path, boot_id: str) -> None:
    """Kill any processes that the shim of a finished job left running. Blocks."""
    exit_record = shim_client.read_exit_record(folder)
    if exit_record is None or exit_record.error:
        process_control.kill_leftover_processes(folder, boot_id)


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
    if is_result_optional and exit_record is not None and exit_record.cause == "exited":
        has_succeeded = exit_status.has_exited_successfully(exit_record, template)
        if has_succeeded and folder.read_result_file() is None:
            return outcome.build_success_without_result(exit_record.code)
    verdict = _determine_outcome_of_process(
        folder, work, template, exit_record, stop_cause, run_command, notice, timeout_ms
    )
    if isinstance(verdict, Success) or exit_record is None or stop_cause == "timeout":
        return verdict
    return (
        _diagnose_failure_behind_launcher(folder, work, template, exit_record, stop_cause, notice, gang_rank) or verdict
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
    program = launchers.find_program_exit(ended, template.argv, stderr, stdout, was_stopped=was_stopped)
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
    if is_match and exit_record is not None:
        if exit_record.cause == "exited" and exit_status.has_exited_successfully(exit_record, template):
            stop_cause = ""  # The program finished before the stop request reached it.
        elif (
            exit_status.was_program_stopped(exit_record, stop_cause)
            or exit_status.get_exit_code(exit_record) == TERMINATED
        ):
            return _determine_stopped_match_outcome(folder, work, template, exit_record, stop_cause, notice, timeout_ms)
    verdict = _determine_outcome_from_all_output(folder, work, template, exit_record, stop_cause, run_command, notice)
    if isinstance(verdict, Failure) or not verdict.stopped:
        return verdict
    if stopped_matches.belongs_to_search(work):
        return Failure("stopped", "the job stopped early, and a search uses only complete results", verdict.exit_code)
    if is_match and not stopped_matches.has_only_whole_groups(verdict, work.spec, template):
        return Failure("stopped", "the match stopped early without reporting whole groups of games", verdict.exit_code)
    return verdict


def _determine_stopped_match_outcome(
    folder: JobDir, work: Work, template: Template, ended: ExitRecord, stop_cause: str, notice: bool, timeout_ms: int
) -> Success | Failure:
    """Return the last sound result of a match that a signal stopped, or a failure if there is none."""
    if not stopped_matches.belongs_to_search(work):
        for result in _iter_results_of_stopped_match(folder, template, ended):
            verdict = classification.classify_job_outcome(ended, result, work, template, "asked")
            if isinstance(verdict, Success) and stopped_matches.has_only_whole_groups(verdict, work.spec, template):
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
            try:
                outputs = _add_files_to_result(folder.path, template.outputs, ResultFile(), completed=False).outputs
            except (NoUsableResult, OSError):
                return
        # The counts of the files are ignored, because the files may contain later games than the summary line.
        yield msgspec.json.encode(_merge_summary_values(ResultFile(outputs=outputs, stopped=True), values))


def _add_stop_cause_metric(success: Success, stop_cause: str) -> Success:
    """Record that the time limit stopped a job. The cluster knows the reason only for a stop that it requested."""
    if stop_cause != "timeout" or not success.stopped or len(success.metrics) >= result_format.MAX_METRICS:
        return success
    return replace(success, metrics={**success.metrics, "stopped_by": "time limit"})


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
    if result is None and exit_record is not None and has_result_collection_rules(template):
        try:
            required_counts = summary.get_strictly_validated_count_names(work.spec, template)
            result = collect_result(folder.path, template, exit_record, stop_cause, run_command, required_counts)
        except NoUsableResult as error:
            no_result_error = str(error)
    last_output = logs.read_last_output_lines(folder.path, LAST_LINES)
    stdout_tail = logs.read_last_visible_lines(folder.path, "stdout", LAST_LINES)
    no_result_error = error_summary.summarize_process_failure(no_result_error, last_output)
    return classification.classify_job_outcome(
        exit_record, result, work, template, stop_cause, last_output, no_result_error, stdout_tail, notice
    )


def collect_result(
    folder: Path,
    template: Template,
    ended: ExitRecord,
    stop_cause: str,
    run_command: Callable[[], bytes],
    needed: Collection[str] = (),
) -> bytes | None:
    """Build the contents of a result.json from the program's files and output. Blocks. Raises NoUsableResult.

    Return None if the way the program exited rules out a result. `needed` lists the counts that the work item requires.
    """
    if not exit_status.does_exit_allow_result(ended, template, stop_cause):
        return None
    stopped = exit_status.was_program_stopped(ended, stop_cause)
    completed = exit_status.has_exited_successfully(ended, template) and not stopped
    try:
        result = ResultFile()
        if completed and template.result:
            result = _parse_result_command_output(template.result[0], run_command())
        summary_values, line = _parse_last_summary_line(folder, template)
        result = _add_files_to_result(
            folder, template.outputs, _merge_summary_values(result, summary_values), completed
        )
    except OSError as error:
        raise NoUsableResult(f"cannot read the job's output: {error}") from error
    if completed and (problem := _describe_invalid_summary(summary_values, result, needed)):
        remedy = "change the template's `summary` pattern or the program's output"
        raise NoUsableResult(f"{problem}, in the line {line[:MAX_QUOTED_CHARS]!r}; {remedy}")
    # A count of zero is a valid measurement from a completed program, but means no result from a stopped program.
    measured = completed and (result.counts or result.metrics)
    if not (result.outputs or any(result.counts.values()) or measured):
        raise NoUsableResult(_describe_missing_result(folder, template))
    return msgspec.json.encode(msgspec.structs.replace(result, stopped=stopped))


def _describe_missing_result(folder: Path, template: Template) -> str:
    expected = [f"files matching {rule.glob!r}" for rule in template.outputs]
    if template.summary:
        expected.append(f"a line matching {template.summary!r}")
    if template.result:
        expected.append("output from the result command")
    error = f"the program exited without producing a result; the template expects {', '.join(expected)}"
    if template.summary and output_lines.has_discarded_output(folder):
        error += "; if the line was in the discarded part of the log, print it last or with a word that others lack"
    return error


def _describe_missing_output(folder: Path, rule: OutputRule) -> str:
    """Explain why a required rule matched nothing, including a mix-up of files and directories."""
    matches = list(islice(_get_rule_base_directory(folder, rule).glob(rule.glob), MAX_LISTED))
    if not rule.directory and (directory := next((path for path in matches if path.is_dir()), None)):
        return (
            f"the output {directory.name!r} is a directory, but the pattern {rule.glob!r} matches only files; declare "
            f'it as {{ dir = "{rule.glob}", kind = "{rule.kind}" }} in ringrift.toml (`directory` in a template)'
        )
    if rule.directory and matches:
        problem = "a file" if matches[0].is_file() else "empty or a link"
        return f"the output {matches[0].name!r} is {problem}, but the template requires a directory with files"
    expected = "directory" if rule.directory else "file"
    return f"the program produced no {expected} matching {rule.glob!r}, which the template requires"


def _add_files_to_result(
    folder: Path, rules: tuple[OutputRule, ...], result: ResultFile, completed: bool
) -> ResultFile:
    counts: Counter[str] = Counter()
    record_counts: Counter[str] = Counter()
    outputs = list(result.outputs)
    seen_games: set[bytes] = set()
    if not completed:
        rules = tuple(rule for rule in rules if rule.partial)
    for rule, files in match_files_to_output_rules(folder, rules):
        rule_outputs = _collect_files_as_outputs(folder, rule, files, completed, seen_games)
        rule_counts = record_counts if rule.kind == RECORDS else counts
        total = sum(output.counts.get(rule.unit, 0) for output in rule_outputs)
        for output in rule_outputs:
            rule_counts.update({name: n for name, n in output.counts.items() if name != rule.unit})
        if completed and not rule.optional and not rule_outputs:
            raise NoUsableResult(_describe_missing_output(folder, rule))
        if completed and not rule.optional and rule.unit and not total:
            raise NoUsableResult(
                f"the output files matching {rule.glob!r} contain no {rule.unit} (files: {len(rule_outputs)})"
            )
        if total:
            rule_counts[rule.unit] += total
        # Files with a count of zero are not published.
        outputs += [output for output in rule_outputs if not rule.unit or rule.unit in output.counts]
    if len(outputs) > MAX_OUTPUTS:
        remedy = "make the program write fewer, larger files or archive them before it exits"
        raise NoUsableResult(
            f"too many output files: at least {len(outputs)}, but the limit is {MAX_OUTPUTS}; {remedy}"
        )
    moves_metric = {duplicates.MOVES: hashlib.sha256(b"".join(sorted(seen_games))).hexdigest()} if seen_games else {}
    # Records repeat some or all games of the training data, so they supply only the counts that the job lacks.
    has_training_data = any(output.kind == "games" for output in outputs)
    all_counts = {**result.counts, **record_counts, **(result.counts if has_training_data else {}), **counts}
    return msgspec.structs.replace(
        result, counts=all_counts, metrics=result.metrics | moves_metric, outputs=tuple(outputs)
    )


def _collect_files_as_outputs(
    folder: Path, rule: OutputRule, files: list[Path], completed: bool, seen_games: set[bytes]
) -> list[ResultOutput]:
    """Count the files that a rule matched, move them into out/, and return them as outputs.

    `seen_games` identifies the games found so far by their moves, and is updated with the games in these files.
    """
    outputs = []
    for path in files:
        if problem := _describe_invalid_output_name(str(_get_path_relative_to_out_dir(folder, path))):
            if completed:
                raise NoUsableResult(f"cannot publish output file {path.name!a}: {problem}; choose another name")
            continue
        counts = {}
        if rule.count or rule.counts:
            if rule.count == "lines" and not completed:
                truncate_partial_line(path)
            try:
                counts = {name: count_records(path, method) for name, method in rule.counts.items()}
                unit_count = count_records(path, rule.count) if rule.count else 0
                if rule.distinct and completed:
                    unit_count -= _count_duplicate_games(path, rule.distinct, seen_games)
                if unit_count > 0:
                    counts[rule.unit] = unit_count
            except RecordCountError as error:
                if completed:
                    raise NoUsableResult(f"cannot count the contents of output file {path.name}: {error}") from error
                continue  # The stopped program left this file incomplete. Other files may be complete.
        elif not rule.directory and path.stat().st_size == 0:
            continue
        outputs.append(ResultOutput(_move_file_into_output_dir(folder, path), rule.kind, counts))
    return outputs


def _count_duplicate_games(path: Path, moves_location: str, seen_games: set[bytes]) -> int:
    """Return how many games in a file duplicate earlier games from this or other files. Raises RecordCountError."""
    duplicate_count = 0
    try:
        for game in duplicates.hash_games_in_file(path, moves_location):
            duplicate_count += game in seen_games
            seen_games.add(game)
    except (ValueError, KeyError, TypeError, sqlite3.Error) as error:
        raise RecordCountError(f"cannot read moves at {moves_location!r}: {error}") from error
    return duplicate_count


def match_files_to_output_rules(folder: Path, rules: tuple[OutputRule, ...]) -> list[tuple[OutputRule, list[Path]]]:
    """Pair each rule with the files that it matches. A file belongs only to the first rule that it matches."""
    matched_paths: set[Path] = set()
    matches = []
    for rule in rules:
        files = [path for path in _find_files_matching_rule(folder, rule) if path not in matched_paths]
        matched_paths.update(files)
        matches.append((rule, files))
    return matches


def _find_files_matching_rule(folder: Path, rule: OutputRule) -> list[Path]:
    """Return the paths that match a rule in numeric order, excluding links and paths outside the job directory."""
    job_root = folder.resolve()
    paths = islice(_get_rule_base_directory(folder, rule).glob(rule.glob), MAX_LISTED)
    return [
        path
        for path in sorted(paths, key=lambda path: ([*map(numeric_sort_key, path.parts)], path))
        if (is_directory_output(path) if rule.directory else path.is_file())
        and not path.is_symlink()
        and not path.name.endswith(_SQLITE_FILES)
        and path.resolve().is_relative_to(job_root)
    ]


def _get_rule_base_directory(folder: Path, rule: OutputRule) -> Path:
    return folder if rule.glob.split("/")[0] in OTHER_DIRS else folder / "out"


def is_directory_output(path: Path) -> bool:
    """Return whether a path is a directory with files, or such a directory that an SSH host has packed."""
    return directory_archive.is_directory_archive(path) if path.is_file() else directory_archive.has_files(path)


def _get_path_relative_to_out_dir(folder: Path, path: Path) -> Path:
    """Return the path, relative to out/, under which a file is published."""
    out = folder / "out"
    return path.relative_to(out if path.is_relative_to(out) else folder)


def _describe_invalid_output_name(name: str) -> str:
    """Return why a path cannot be recorded as an output name in the Raft log, or an empty string if it can."""
    if len(name) > MAX_NAME_CHARS:
        return f"the path has {len(name)} characters, but the limit is {MAX_NAME_CHARS}"
    try:
        name.encode()
    except UnicodeEncodeError:
        return "the path is not valid UTF-8"
    return ""


def _move_file_into_output_dir(folder: Path, path: Path) -> str:
    """Move a file into out/ unless it is already there, and return its path relative to out/."""
    relative_path = _get_path_relative_to_out_dir(folder, path)
    target = folder / "out" / relative_path
    if path != target:
        target.parent.mkdir(parents=True, exist_ok=True)
        path.replace(target)
    return str(relative_path)


def _parse_last_summary_line(folder: Path, template: Template) -> tuple[SummaryCountsAndMetrics, str]:
    """Return the values from the last output line that matches the `summary` pattern, and the line itself."""
    if template.summary:
        pattern, keywords = regex.compile(template.summary), output_patterns.list_keywords(template.summary)
        for stream in ("stdout", "stderr"):
            with closing(output_lines.iter_output_newest_first(folder, stream, keywords)) as blocks:
                lines = output_patterns.iter_lines_of_blocks_backwards(pattern, blocks)
                match = output_patterns.find_first_match(pattern, lines, SUMMARY_SEARCH_TIMEOUT_S)
            if match:
                groups = {name: text for name, text in match.groupdict().items() if text is not None}
                return summary.parse_summary_counts_and_metrics(groups, template.require_counts), match.string
    return SummaryCountsAndMetrics({}, {}), ""


def _merge_summary_values(result: ResultFile, printed: SummaryCountsAndMetrics) -> ResultFile:
    return msgspec.structs.replace(
        result, counts=printed.counts | result.counts, metrics={**printed.metrics, **result.metrics}
    )


def _describe_invalid_summary(
    summary_values: SummaryCountsAndMetrics, result: ResultFile, needed: Collection[str]
) -> str:
    """Return an error message if the summary line's values are invalid for this result, or an empty string."""
    for name in sorted(needed):
        if name in summary_values.metrics and name not in result.counts and not result.tally:
            return f"the {name} count {summary_values.metrics[name]!r} is not a whole number"
    contradiction = summary.describe_game_count_mismatch(summary_values.counts)
    return f"inconsistent counts: {contradiction}" if contradiction else ""


def run_result_command(folder: Path, argv: tuple[str, ...]) -> bytes:
    """Run the template's result command and return its output. Blocks. Raises NoUsableResult."""
    try:
        return process_control.run_result_command(folder, argv, RESULT_COMMAND_TIMEOUT_S, MAX_RESULT_BYTES)
    except process_control.ResultCommandError as error:
        raise NoUsableResult(str(error)) from error


def _parse_result_command_output(program: str, printed: bytes) -> ResultFile:
    for text in (printed, printed.rstrip().rpartition(b"\n")[2]):
        try:
            return result_format.decode_result(text)
        except UNDECODABLE as error:
            problem = decoder_errors.explain(error)
    raise NoUsableResult(f"the result command {program} did not print a valid result: {problem}")
