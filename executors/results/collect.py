"""Results of programs that write no result.json.

A result is put together from what the template names, and judged like a result.json:

    outputs   files that match a pattern, with a count of what is in them
    summary   figures in the last line of output that matches a pattern
    result    a command that prints the result as one JSON object, run when the program succeeded

A file must exist, and each rule that counts must count something. Nothing counts twice: a file
belongs to the first rule that it matches, and a count from files takes precedence over one from output.
"""

from __future__ import annotations

import hashlib
import sqlite3
from collections import Counter
from collections.abc import Callable, Collection
from itertools import islice
from pathlib import Path

import msgspec
import regex

from executors.game_records import duplicates
from executors.game_records.counting import Uncountable, count, cut_torn_line
from executors.jobs import error_summary, logs, output_patterns
from executors.jobs.job_dir import MAX_RESULT_BYTES, JobDir
from executors.process import control as process_control
from executors.process import shim_client
from executors.process.shim_client import ExitRecord
from executors.results import outcome, summary
from executors.results.outcome import Failure, ResultFile, ResultOutput, Success
from executors.results.summary import Figures
from statemachine.errors import UNDECODABLE
from statemachine.schema.work import Work
from statemachine.settings.templates import OutputRule, Template

#: how long a result command may run
RESULT_S = 60.0
#: how long the summary is searched for in the output
SUMMARY_S = 10.0
LAST_LINES = 20
MAX_OUTPUTS = 1024
#: files of one rule that are listed: enough to know that there are too many
MAX_LISTED = 4 * MAX_OUTPUTS
#: characters of an output's path (a bound of `types.Short`)
MAX_NAME_CHARS = 256
#: directories beside out/ in which a rule may look
OTHER_DIRS = ("tree", "home")
#: characters of a line that an error quotes
MAX_QUOTED = 200
#: endings of the files that SQLite keeps beside a database
_SQLITE_FILES = ("-wal", "-shm", "-journal")


class NoResult(Exception):  # noqa: N818
    """Why a job has no result, in a sentence."""


def collects_result(template: Template) -> bool:
    """Whether the template says where a result is found without a result.json."""
    return bool(template.outputs or template.summary or template.result)


def end_leftovers(folder: Path, boot_id: str) -> None:
    """Kill what the shim of an ended job left behind; blocks."""
    ended = shim_client.exit_record(folder)
    if ended is None or ended.error:
        process_control.end_leftovers(folder, boot_id)


def judge_job(
    folder: JobDir,
    work: Work,
    template: Template,
    stop_cause: str,
    run_command: Callable[[], bytes],
    *,
    notice: bool = False,
) -> Success | Failure:
    """Judge an ended job by its directory; blocks. `run_command` runs the result command of its template."""
    ended = shim_client.exit_record(folder.path)
    if ended is None and not stop_cause and (trace := logs.last_lines(folder.path, "shim", LAST_LINES).strip()):
        return Failure("infrastructure", error_summary.summarize("its shim failed", trace))  # such as on a full disk
    result, absent = folder.result(), outcome.NO_RESULT
    if result is None and ended is not None and collects_result(template):
        try:
            needed = summary.needed(work.spec, template)
            result = collect_result(folder.path, template, ended, stop_cause, run_command, needed)
        except NoResult as error:
            absent = str(error)
    errors = logs.last_output(folder.path, LAST_LINES)
    printed = logs.last_lines(folder.path, "stdout", LAST_LINES)
    absent = error_summary.summarize(absent, errors)
    return outcome.judge(ended, result, work, template, stop_cause, errors, absent, printed, notice)


def collect_result(
    folder: Path,
    template: Template,
    ended: ExitRecord,
    stop_cause: str,
    run_command: Callable[[], bytes],
    needed: Collection[str] = (),
) -> bytes | None:
    """The bytes of a result.json made from what the program left; None when nothing of it may count. Blocks.

    `needed` are the counts without which a result of the item is refused. Raises NoResult.
    """
    if not outcome.may_have_result(ended, template, stop_cause):
        return None
    stopped = outcome.was_stopped(ended, stop_cause)
    whole = outcome.has_succeeded(ended, template) and not stopped
    try:
        result = _printed_result(template.result[0], run_command()) if whole and template.result else ResultFile()
        printed, line = _last_match(folder, template)
        result = _add_files(folder, template.outputs, _with_summary(result, printed), whole)
    except OSError as error:
        raise NoResult(f"what it left could not be read: {error}") from error
    if whole and (wrong := _misread(printed, result, needed)):
        change = "change the pattern `summary` of its template, or what the program prints"
        raise NoResult(f"{wrong}, in the line {line[:MAX_QUOTED]!r}; {change}")
    # Zero may be what was measured; a program that was stopped at zero has made nothing.
    measured = whole and (result.counts or result.metrics)
    if not (result.outputs or any(result.counts.values()) or measured):
        raise NoResult(_what_is_missing(template))
    return msgspec.json.encode(msgspec.structs.replace(result, stopped=stopped))


def _what_is_missing(template: Template) -> str:
    looked = [f"files {rule.glob!r}" for rule in template.outputs]
    if template.summary:
        looked.append(f"a line that fits {template.summary!r}")
    if template.result:
        looked.append("what its result command prints")
    return f"it ended and left nothing that counts; its template looks for {', '.join(looked)}"


def _add_files(folder: Path, rules: tuple[OutputRule, ...], result: ResultFile, whole: bool) -> ResultFile:
    counts: Counter[str] = Counter()
    outputs = list(result.outputs)
    games: set[bytes] = set()
    for rule, files in match_files(folder, rules if whole else tuple(rule for rule in rules if rule.partial)):
        found = _by_rule(folder, rule, files, whole, games)
        total = sum(output.counts.get(rule.unit, 0) for output in found)
        for output in found:
            counts.update({name: n for name, n in output.counts.items() if name != rule.unit})
        if whole and not rule.optional and not found:
            raise NoResult(f"it left no file {rule.glob!r}, which its template says it makes")
        if whole and not rule.optional and rule.unit and not total:
            raise NoResult(f"it left {len(found)} files {rule.glob!r} with no {rule.unit} in them")
        if total:
            counts[rule.unit] += total
        # Files that contain nothing are not published.
        outputs += [output for output in found if not rule.unit or rule.unit in output.counts]
    if len(outputs) > MAX_OUTPUTS:
        most = f"at most {MAX_OUTPUTS} are taken; have it write larger ones, or pack them at its end"
        raise NoResult(f"it left {len(outputs)} files or more that fit its template, {most}")
    named = {duplicates.MOVES: hashlib.sha256(b"".join(sorted(games))).hexdigest()} if games else {}
    return msgspec.structs.replace(
        result, counts=result.counts | counts, metrics=result.metrics | named, outputs=tuple(outputs)
    )


def _by_rule(folder: Path, rule: OutputRule, files: list[Path], whole: bool, games: set[bytes]) -> list[ResultOutput]:
    """What a rule finds. `games` are those that were found before, by their moves; these are added."""
    made = []
    for path in files:
        if wrong := _unfit_name(str(_below_out(folder, path))):
            if whole:
                raise NoResult(f"its file {path.name!a} cannot be published: {wrong}; choose another name")
            continue
        counts = {}
        if rule.count or rule.counts:
            if rule.count == "lines" and not whole:
                cut_torn_line(path)
            try:
                counts = {name: count(path, how) for name, how in rule.counts.items()}
                counted = count(path, rule.count) if rule.count else 0
                if rule.distinct and whole:
                    counted -= _copies(path, rule.distinct, games)
                if counted > 0:
                    counts[rule.unit] = counted
            except Uncountable as error:
                if whole:
                    raise NoResult(f"its file {path.name} cannot be counted: {error}") from error
                continue  # incomplete, since its program was stopped; others may be complete
        elif path.stat().st_size == 0:
            continue
        made.append(ResultOutput(_move_to_out(folder, path), rule.kind, counts))
    return made


def _copies(path: Path, where: str, games: set[bytes]) -> int:
    """How many games of a file were found before, in it or in others. Raises Uncountable."""
    copies = 0
    try:
        for game in duplicates.games_of(path, where):
            copies += game in games
            games.add(game)
    except (ValueError, KeyError, TypeError, sqlite3.Error) as error:
        raise Uncountable(f"it has no moves at {where!r}: {error}") from error
    return copies


def match_files(folder: Path, rules: tuple[OutputRule, ...]) -> list[tuple[OutputRule, list[Path]]]:
    """Each rule with its files. A file belongs to the first rule that it matches."""
    taken: set[Path] = set()
    found = []
    for rule in rules:
        files = [path for path in _matches(folder, rule) if path not in taken]
        taken.update(files)
        found.append((rule, files))
    return found


def _matches(folder: Path, rule: OutputRule) -> list[Path]:
    """Regular files that match a rule, without those that a link leads to outside the job directory."""
    root = folder if rule.glob.split("/")[0] in OTHER_DIRS else folder / "out"
    inside = folder.resolve()
    return [
        path
        for path in sorted(islice(root.glob(rule.glob), MAX_LISTED))
        if path.is_file()
        and not path.is_symlink()
        and not path.name.endswith(_SQLITE_FILES)
        and path.resolve().is_relative_to(inside)
    ]


def _below_out(folder: Path, path: Path) -> Path:
    """The path below out/ at which a file is published."""
    out = folder / "out"
    return path.relative_to(out if path.is_relative_to(out) else folder)


def _unfit_name(name: str) -> str:
    """Why a path cannot be an output's in the log; empty when it can."""
    if len(name) > MAX_NAME_CHARS:
        return f"its path has {len(name)} characters, {MAX_NAME_CHARS} are taken"
    try:
        name.encode()
    except UnicodeEncodeError:
        return "its path is no UTF-8 text"
    return ""


def _move_to_out(folder: Path, path: Path) -> str:
    """Move a file to out/ if it is elsewhere; returns its path below out/."""
    below = _below_out(folder, path)
    target = folder / "out" / below
    if path != target:
        target.parent.mkdir(parents=True, exist_ok=True)
        path.replace(target)
    return str(below)


def _last_match(folder: Path, template: Template) -> tuple[Figures, str]:
    """The figures in the last line that fits the pattern `summary`, and that line."""
    if template.summary:
        pattern = regex.compile(template.summary)
        for stream in ("stdout", "stderr"):
            lines = output_patterns.lines(pattern, logs.tail_file(folder, stream, 100_000))
            if found := output_patterns.newest(pattern, lines, SUMMARY_S):
                groups = {name: text for name, text in found.groupdict().items() if text is not None}
                return summary.figures(groups, template.require_counts), found.string
    return Figures({}, {}), ""


def _with_summary(result: ResultFile, printed: Figures) -> ResultFile:
    return msgspec.structs.replace(
        result, counts=printed.counts | result.counts, metrics={**printed.metrics, **result.metrics}
    )


def _misread(printed: Figures, result: ResultFile, needed: Collection[str]) -> str:
    """What is wrong with the figures of a summary, given the whole result; empty when nothing is."""
    for name in sorted(needed):
        if name in printed.metrics and name not in result.counts and not result.tally:
            return f"its {name} are {printed.metrics[name]!r}, which is no whole number"
    wrong = summary.contradiction(printed.counts)
    return f"it counted {wrong}" if wrong else ""


def run_result_command(folder: Path, argv: tuple[str, ...]) -> bytes:
    """Run the result command of the template and return what it prints; blocks. Raises NoResult."""
    try:
        return process_control.run_result_command(folder, argv, RESULT_S, MAX_RESULT_BYTES)
    except process_control.ResultCommandError as error:
        raise NoResult(str(error)) from error


def _printed_result(program: str, printed: bytes) -> ResultFile:
    for text in (printed, printed.rstrip().rpartition(b"\n")[2]):
        try:
            return outcome.decode_result(text)
        except UNDECODABLE as error:
            problem = str(error)
    raise NoResult(f"its result command {program} printed no result: {problem}")
