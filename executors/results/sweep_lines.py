"""Passes the lines of a shared job to the line runner, and reads their outcomes and results. All functions block.

`executors.process.line_runner` describes the files.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from executors.jobs import logs
from executors.jobs.templates import derive_seed_from_id
from executors.process import line_runner
from executors.process.shim_client import ExitRecord
from executors.results import classification
from executors.results.command_results import CommandResults, select_results_of_ended_line
from executors.results.outcome import Failure
from executors.text.shell_lines import insert_input_paths
from statemachine.commands.sweeps import MAX_LINE_ERROR_CHARS, LineOutcome
from statemachine.generated_ids import build_result_directory_name
from statemachine.schema.work import Work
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


def render_line(line: Work, folder: Path) -> str:
    """Return a line's shell code with the paths of its inputs in the job's directory."""
    return insert_input_paths(line.line or "", [file.name for file in line.spec.inputs], folder)


def write_order(folder: Path, shell: Sequence[str], window_s: float, lines: Sequence[Work]) -> None:
    """Give each line the job ID and the spec.json that it would have in a job of its own. Raises OSError."""
    job_spec = json.loads((folder / "spec.json").read_bytes())
    entries = []
    for line in lines:
        job = f"{line.work}.{line.grants + 1}"
        spec = job_spec | {"job": job, "work": line.spec, "seed": derive_seed_from_id(line.work)}
        spec_text = msgspec.json.format(msgspec.json.encode(spec), indent=1).decode()
        entries.append((build_result_directory_name(line.work), render_line(line, folder), job, spec_text))
    order = {"shell": shell, "window_s": window_s, "lines": entries}
    (folder / line_runner.ORDER_FILE).write_bytes(msgspec.json.encode(order))


def list_outcomes(folder: Path, names: Sequence[str], journal: Journal, template: Template) -> list[LineOutcome]:
    """Return the outcomes of the lines that have ended before the last one. `names` are the job's work items."""
    existing_names = _list_names(folder / line_runner.RESULTS_DIR) | _list_names(folder / line_runner.TREES_DIR)
    outcomes = []
    for work, (exit_code, run_ms) in zip(names, journal.entries, strict=False):
        name, error_class, error = build_result_directory_name(work), "", ""
        if exit_code:
            failure = _classify_failed_line(folder / line_runner.RESULTS_DIR / name, exit_code, template)
            error_class, error = failure.error_class, failure.error[:MAX_LINE_ERROR_CHARS]
        outcomes.append(LineOutcome(work, run_ms, exit_code, error_class, error, has_results=name in existing_names))
    return outcomes


def _classify_failed_line(directory: Path, exit_code: int, template: Template) -> Failure:
    last_output = logs.read_last_output_lines(directory, classification.LAST_LINES)
    ended = ExitRecord(exit_code, 0, "exited")
    return classification.classify_failed_exit(ended, template, last_output, "", notice=False).mask_secrets(directory)


def select_results(folder: Path, names: Sequence[str]) -> list[CommandResults]:
    """Return the results of lines that have ended before the last one. Raises OSError."""
    tree_names = _list_names(folder / line_runner.TREES_DIR)
    return [
        select_results_of_ended_line(folder, name, has_tree_files=build_result_directory_name(name) in tree_names)
        for name in names
    ]


def _list_names(directory: Path) -> set[str]:
    try:
        return set(os.listdir(directory))  # noqa: PTH208 - a Path for each line would be slower
    except FileNotFoundError:
        return set()
