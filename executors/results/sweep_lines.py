"""Reads the outcomes and the results of a sweep's lines from their job's directory. All functions block.

`executors.process.line_runner` describes the files. A line that has its own job is that job's last line.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from executors.jobs import logs
from executors.process import line_runner
from executors.process.log_files import StoredLog
from executors.process.shim_client import ExitRecord
from executors.results import classification
from executors.storage.tar_extraction import link_escapes_root
from statemachine.commands.sweeps import MAX_LINE_ERROR_CHARS, LineOutcome
from statemachine.generated_ids import build_result_directory_name
from statemachine.settings.templates import Template


class Journal(NamedTuple):
    #: The exit code and the run time in milliseconds of each line that has ended, in order.
    entries: list[tuple[int, int]]
    #: Whether the next line is the job's last one.
    is_closed: bool


def read_journal(folder: Path) -> Journal:
    try:
        *rows, _ = (folder / line_runner.JOURNAL_FILE).read_text().split("\n")
    except FileNotFoundError:
        return Journal([], is_closed=False)
    fields = (row.split() for row in rows if row != line_runner.LAST_LINE_MARK)
    entries = [(int(exit_code), int(run_ms)) for exit_code, run_ms in fields]
    return Journal(entries, len(entries) < len(rows))


def get_result_directory(folder: Path, work: str) -> Path:
    return folder / line_runner.RESULTS_DIR / build_result_directory_name(work)


def list_outcomes(folder: Path, names: Sequence[str], journal: Journal, template: Template) -> list[LineOutcome]:
    """Return the outcomes of the lines that have ended before the last one. `names` are the job's work items."""
    existing_names = {path.name for path in (folder / line_runner.RESULTS_DIR).glob("*")}
    outcomes = []
    for work, (exit_code, run_ms) in zip(names, journal.entries, strict=False):
        if exit_code:
            outcomes.append(
                _classify_failed_line(get_result_directory(folder, work), work, exit_code, run_ms, template)
            )
        else:
            outcomes.append(LineOutcome(work, run_ms, has_results=build_result_directory_name(work) in existing_names))
    return outcomes


def _classify_failed_line(directory: Path, work: str, exit_code: int, run_ms: int, template: Template) -> LineOutcome:
    last_output = logs.read_last_output_lines(directory, classification.LAST_LINES)
    ended = ExitRecord(exit_code, 0, "exited")
    failure = classification.classify_failed_exit(ended, template, last_output, "", notice=False)
    return LineOutcome(work, run_ms, exit_code, failure.error_class, failure.error[:MAX_LINE_ERROR_CHARS])


def gather_results_of_last_line(folder: Path, work: str) -> bool:
    """Give the last line a result directory like that of the others, and return whether it has any results.

    A node that restarts repeats this call.
    """
    directory = get_result_directory(folder, work)
    if not directory.exists():
        out = folder / "out"
        out.mkdir(exist_ok=True)
        for stream in line_runner.STREAMS:
            _copy_log(folder, stream, out)
        if not any(out.iterdir()):
            return False
        directory.parent.mkdir(exist_ok=True)
        out.rename(directory)
    return True


def _copy_log(folder: Path, stream: str, directory: Path) -> None:
    with StoredLog(str(folder), stream) as log:
        if data := b"".join(logs.read_chunks(log, log.start)):
            Path(line_runner.choose_log_path(str(directory), stream)).write_bytes(data)


def discard_unstorable_entries(directory: Path) -> None:
    """Delete special files and the links that lead out of a line's results, which must not cost it the other files."""
    for parent, _, names in directory.walk():
        for path in (parent / name for name in names):
            if link_escapes_root(directory, path) if path.is_symlink() else not path.is_file():
                with suppress(FileNotFoundError):
                    path.unlink()
