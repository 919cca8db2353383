"""Finds the files that match a template's `outputs` rules, counts their contents and adds them to a result."""

from __future__ import annotations

import hashlib
import os
import sqlite3
from collections import Counter
from itertools import islice
from pathlib import Path

import msgspec

from executors.game_records import duplicates
from executors.game_records.counting import (
    RecordCountError,
    count_records,
    decompress_temporarily,
    truncate_partial_line,
)
from executors.jobs.declared_outputs import OTHER_DIRS, make_glob_relative_to_job_dir
from executors.process.shim_files import read_json_record
from executors.results.incomplete_outputs import describe_damaged_output
from executors.results.result_format import NoUsableResult, ResultFile, ResultOutput
from executors.storage import directory_archive
from executors.text.natural_order import numeric_sort_key
from statemachine.schema.artifacts import RECORDS
from statemachine.settings.templates import OutputRule

MAX_OUTPUTS = 1024
#: Maximum number of files listed per rule. It is high enough to detect that `MAX_OUTPUTS` is exceeded.
MAX_LISTED = 4 * MAX_OUTPUTS
#: Maximum length of an output's path, which is the limit of `types.Short`.
MAX_NAME_CHARS = 256
#: Suffixes of the auxiliary files that SQLite creates next to a database.
_SQLITE_FILES = ("-wal", "-shm", "-journal")
#: The links that an SSH host found instead of outputs: for each pattern, the name and target of one link.
REMOTE_LINKS_FILE = "output-links.json"


def _find_matching_link(folder: Path, rule: OutputRule, matches: list[Path]) -> list[str]:
    """Return the name and the target of a symbolic link that matches a rule, or an empty list."""
    # A pattern without wildcards does not match a dangling link.
    for path in (*matches, _get_rule_base_directory(folder, rule) / rule.glob):
        if os.path.islink(path):  # noqa: PTH114 - Path raises an error for a long pattern
            return [path.name, str(path.readlink())]
    remote_links = read_json_record(str(folder / REMOTE_LINKS_FILE)) or {}
    return list(remote_links.get(make_glob_relative_to_job_dir(rule.glob), ()))


def describe_linked_output(name: str, target: str) -> str:
    return (
        f"the output {name!r} is a symbolic link to {target!r}, and links are not published; make the program write a "
        "copy, or declare the link's target as the output"
    )


def _describe_missing_output(folder: Path, rule: OutputRule) -> str:
    """Explain why a required rule matched nothing, including a mix-up of files and directories."""
    matches = list(islice(_get_rule_base_directory(folder, rule).glob(rule.glob), MAX_LISTED))
    if link := _find_matching_link(folder, rule, matches):
        return describe_linked_output(link[0], link[1])
    if not rule.directory and (directory := next((path for path in matches if path.is_dir()), None)):
        return (
            f"the output {directory.name!r} is a directory, but the pattern {rule.glob!r} matches only files; declare "
            f'it as {{ dir = "{rule.glob}", kind = "{rule.kind}" }} in ringrift.toml (`directory` in a template)'
        )
    if rule.directory and matches:
        problem = "a file" if matches[0].is_file() else "empty"
        return f"the output {matches[0].name!r} is {problem}, but the template requires a directory with files"
    expected = "directory" if rule.directory else "file"
    return f"the program produced no {expected} matching {rule.glob!r}, which the template requires"


def add_files_to_result(folder: Path, rules: tuple[OutputRule, ...], result: ResultFile, completed: bool) -> ResultFile:
    counts: Counter[str] = Counter()
    record_counts: Counter[str] = Counter()
    outputs = list(result.outputs)
    seen_games: set[bytes] = set()
    for rule, files in match_files_to_output_rules(folder, rules):
        rule_outputs = _collect_files_as_outputs(folder, rule, files, completed, seen_games)
        rule_counts = record_counts if rule.kind == RECORDS else counts
        total = sum(output.counts.get(rule.unit, 0) for output in rule_outputs)
        for output in rule_outputs:
            rule_counts.update({name: n for name, n in output.counts.items() if name != rule.unit})
        if not rule.optional and not rule_outputs:
            raise NoUsableResult(_describe_missing_output(folder, rule))
        if not rule.optional and rule.unit and not total:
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
            try:
                if rule.count == "lines" and not completed:
                    truncate_partial_line(path)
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
        elif problem := describe_damaged_output(path, rule.kind):
            if completed:
                raise NoUsableResult(problem)
            continue
        outputs.append(ResultOutput(_move_file_into_output_dir(folder, path), rule.kind, counts))
    return outputs


def _count_duplicate_games(path: Path, moves_location: str, seen_games: set[bytes]) -> int:
    """Return how many games in a file duplicate earlier games from this or other files. Raises RecordCountError."""
    duplicate_count = 0
    try:
        with decompress_temporarily(path) as plain_path:
            for game in duplicates.hash_games_in_file(plain_path, moves_location):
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
