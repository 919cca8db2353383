"""Builds a result for programs that do not write a result.json.

The result is assembled from these job template fields, and then validated like a result.json:

    outputs   files that match a glob pattern, with counts of their contents
    summary   values from the last output line that matches a regular expression
    result    a command that runs after the program succeeds and prints the result as one JSON object

Each required output rule must match a file, and must yield a nonzero count if it defines one. Nothing is counted twice:
a file belongs to the first rule that it matches, and a count from files overrides a count from printed output.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import msgspec
import regex

from executors.jobs import output_lines, output_patterns
from executors.jobs.job_dir import MAX_RESULT_BYTES
from executors.process import control as process_control
from executors.results import result_format, summary
from executors.results.output_files import add_files_to_result
from executors.results.result_format import NoUsableResult, ResultFile
from executors.results.summary import SummaryCountsAndMetrics
from executors.text import decoder_errors
from statemachine.errors import UNDECODABLE
from statemachine.settings.templates import OutputRule, Template

#: Timeout for a template's result command.
RESULT_COMMAND_TIMEOUT_S = 60.0
#: CPU time limit for searching a job's output for the summary line.
SUMMARY_SEARCH_TIMEOUT_S = 10.0
#: Maximum number of characters of a line that an error message quotes.
MAX_QUOTED_CHARS = 200


class _SummarySearch(NamedTuple):
    values: SummaryCountsAndMetrics
    line: str = ""
    #: Set if no line was found and a part of the output was not searched.
    timeout: TimeoutError | None = None


def has_result_collection_rules(template: Template) -> bool:
    """Return whether the template defines how to collect a result without a result.json."""
    return bool(template.outputs or template.summary or template.result)


def collect_result(
    folder: Path, template: Template, run_command: Callable[[], bytes], needed: Collection[str] = ()
) -> bytes:
    """Build the result.json of a program that has succeeded, from its files and output. Blocks. Raises NoUsableResult.

    `needed` lists the counts that the work item requires.
    """
    try:
        result = ResultFile()
        if template.result:
            result = _parse_result_command_output(template.result[0], run_command())
        summary_values, line, timeout = _parse_last_summary_line(folder, template)
        result = merge_summary_values(result, summary_values)
        result = add_files_to_result(folder, template.outputs, result, completed=True)
    except OSError as error:
        raise NoUsableResult(f"cannot read the job's output: {error}") from error
    if problem := _describe_invalid_summary(summary_values, result, needed):
        remedy = "change the template's `summary` pattern or the program's output"
        raise NoUsableResult(f"{problem}, in the line {line[:MAX_QUOTED_CHARS]!r}; {remedy}")
    is_empty = not (result.outputs or result.counts or result.metrics)
    lacks_counts = needed and not (result.counts or result.tally)
    if timeout and (is_empty or lacks_counts):
        remedy = "print the summary line last, or simplify the template's `summary` pattern"
        raise NoUsableResult(f"cannot find the summary line, because {timeout}; {remedy}") from timeout
    if is_empty:
        raise NoUsableResult(_describe_missing_result(folder, template))
    return msgspec.json.encode(msgspec.structs.replace(result, stopped=False))


def collect_partial_result(folder: Path, template: Template, rules: tuple[OutputRule, ...]) -> bytes:
    """Build the result.json of a stopped program from the files of `rules`. Blocks. Raises NoUsableResult."""
    try:
        result = merge_summary_values(ResultFile(stopped=True), _parse_last_summary_line(folder, template).values)
        result = add_files_to_result(folder, rules, result, completed=False)
    except OSError as error:
        raise NoUsableResult(f"cannot read the job's output: {error}") from error
    if not result.outputs:
        raise NoUsableResult("the program left no usable output")
    return msgspec.json.encode(result)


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


def _parse_last_summary_line(folder: Path, template: Template) -> _SummarySearch:
    """Return the values from the last output line that matches the `summary` pattern."""
    if not template.summary:
        return _SummarySearch(SummaryCountsAndMetrics({}, {}))
    timeout = None
    for stream in ("stdout", "stderr"):
        try:
            match = _find_last_summary_match(folder, stream, template.summary)
        except TimeoutError as error:
            timeout = error
            continue
        if match:
            groups = {name: text for name, text in match.groupdict().items() if text is not None}
            values = summary.parse_summary_counts_and_metrics(groups, template.require_counts)
            return _SummarySearch(values, match.string)
    return _SummarySearch(SummaryCountsAndMetrics({}, {}), timeout=timeout)


def _find_last_summary_match(folder: Path, stream: str, summary_pattern: str) -> regex.Match[str] | None:
    """Search one stream from its end. Raises TimeoutError."""
    pattern, keywords = regex.compile(summary_pattern), output_patterns.list_keywords(summary_pattern)
    with closing(output_lines.iter_output_newest_first(folder, stream, keywords)) as blocks:
        lines = output_patterns.iter_lines_of_blocks_backwards(pattern, blocks)
        try:
            return output_patterns.find_first_match(pattern, lines, SUMMARY_SEARCH_TIMEOUT_S)
        except TimeoutError:
            # Treat the remaining lines like discarded output.
            keyword_lines = (line for line in lines if any(word.lower() in line.lower() for word in keywords))
            if match := output_patterns.find_first_match(pattern, keyword_lines, SUMMARY_SEARCH_TIMEOUT_S):
                return match
            raise


def merge_summary_values(result: ResultFile, printed: SummaryCountsAndMetrics) -> ResultFile:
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
