"""Commands for sweeps, whose work items each run one line of shell code."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.commands.work import CodeVersion, CommandTimeout
from statemachine.feature_levels import COMMAND_RESULTS, FIXED_CODE_VERSIONS, LINE_INPUTS, SWEEPS
from statemachine.types import NAME, Id, Input, Natural, Needs, Output, Priority, Ref, Scope, Short, Value
from statemachine.versioned_structs import SinceLevel

#: The highest line number of a sweep. Every node keeps a row for each line and for its job.
MAX_SWEEP_LINES = 250_000
MAX_LINES_PER_COMMAND = 1_000
MAX_LINE_CHARS = 30_000
MAX_LINE_ERROR_CHARS = 500
MAX_LINE_INPUTS = 64

#: Shorter than a WorkId, because the line number is appended.
SweepName = Annotated[str, Meta(min_length=1, max_length=64, pattern=NAME)]


class SweepLine(Value, frozen=True):
    """One command of a sweep."""

    #: The number of the line in its file, which ends the ID of its work item.
    number: Annotated[int, Meta(ge=1, le=MAX_SWEEP_LINES)]
    #: The shell code, which Bash runs with `pipefail`.
    text: Annotated[str, Meta(min_length=1, max_length=MAX_LINE_CHARS)]
    #: The models that the text names as `{model:CONFIG/NAME}`. A request omits them, because the cluster finds them.
    inputs: Annotated[tuple[Input, ...], Meta(max_length=MAX_LINE_INPUTS), SinceLevel(LINE_INPUTS)] = ()


SweepLines = Annotated[tuple[SweepLine, ...], Meta(min_length=1, max_length=MAX_LINES_PER_COMMAND)]


class AddLines(BaseCommand, frozen=True, tag="sweep.add"):
    """Queue the work item `WORK_TYPE-NUMBER` for each line, or for none. A line that exists is not queued again."""

    required_level = SWEEPS
    required_scope = Scope.ADMIN

    work_type: SweepName
    lines: SweepLines
    #: Maximum run time of each line. If 0, the default of commands applies.
    timeout_ms: CommandTimeout
    #: The project in whose code the lines run, if any.
    project: Short = ""
    needs: Needs = Needs()
    priority: Priority = 50
    depends_on: Annotated[tuple[Id, ...], Meta(max_length=64)] = ()
    #: The wall-clock time at which a node received the request.
    at_ms: Natural = 0
    #: The code version of the new lines. Default: the selected version.
    version: Annotated[CodeVersion, SinceLevel(FIXED_CODE_VERSIONS)] = ""


class PlaceLines(BaseCommand, frozen=True, tag="sweep.place"):
    """Assign several pending lines to one job on a node, which runs them in this order."""

    required_level = SWEEPS
    required_scope = Scope.ADMIN

    lines: Annotated[tuple[Ref, ...], Meta(min_length=2, max_length=MAX_LINES_PER_COMMAND)]
    peer: Ref
    incarnation: Natural
    gpus: Annotated[tuple[Id, ...], Meta(max_length=16)] = ()
    reason: Short = ""


class LineOutcome(Value, frozen=True):
    """How a line has ended in a shared job."""

    work: Ref
    run_ms: Natural
    exit_code: int = 0
    #: Empty if the line has succeeded.
    error_class: Short = ""
    error: Annotated[str, Meta(max_length=MAX_LINE_ERROR_CHARS)] = ""
    #: Whether the report's archive has a directory for this line.
    has_results: bool = False
    #: The first files that the line's results lack, each with the reason.
    omitted: Annotated[Short, SinceLevel(COMMAND_RESULTS)] = ""


class ReportLines(BaseCommand, frozen=True, tag="sweep.report"):
    """Report the lines that have ended in a shared job. A line that is no longer part of the job is ignored."""

    required_level = SWEEPS
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    outcomes: Annotated[tuple[LineOutcome, ...], Meta(max_length=MAX_LINES_PER_COMMAND)] = ()
    #: The packed directory with the results of these lines.
    archive: Output | None = None
    #: If set, the job ends with this line, and its other lines without an outcome return to the queue.
    last_line: Annotated[str, Meta(max_length=128)] = ""
