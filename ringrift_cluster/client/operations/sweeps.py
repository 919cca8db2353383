"""Operations that queue a sweep, and that wait for the items of a work type."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from executors.pacing import PollTimer
from ringrift_cluster.client.errors import Invalid, Unavailable, Unreachable
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow, Wait
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.command_runs import DEFAULT_TIMEOUT_S
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.sweeps import NewLines, QueuedLines, WorkProgress, WorkTypeQuery
from statemachine.commands.sweeps import MAX_LINE_CHARS, MAX_LINES_PER_COMMAND, MAX_SWEEP_LINES, SweepLine
from statemachine.replica import Consistency
from statemachine.types import Needs

#: The text of one request, which must fit into one command of the Raft log.
MAX_REQUEST_BYTES = 200_000
MAX_POLL_PAUSE_S = 0.25


class SweepOperations(OperationGroup):
    @operation
    def add_sweep(
        self,
        work_type: str,
        lines: Iterable[str],
        *,
        project: str = "",
        needs: Needs = Needs(),
        timeout_s: float = DEFAULT_TIMEOUT_S,
        priority: int = 50,
        depends_on: Sequence[str] = (),
        on_progress: Callable[[int, int], None] | None = None,
    ) -> Flow[QueuedLines]:
        """Queue each line of shell code as the work item `WORK_TYPE-NUMBER`, except for blank lines and comments.

        Lines are numbered from 1. Repeating the call, also after an error, queues no line twice. `on_progress` receives
        the number of lines that have been sent, and their total number.
        """
        commands = _select_commands(lines)
        queued_count = existing_count = 0
        for batch in _split_into_requests(commands):
            request = NewLines(work_type, batch, project, needs, timeout_s, priority, tuple(depends_on))
            reply = yield from self.session.send(request)
            queued_count += reply.queued
            existing_count += reply.existing
            if on_progress is not None:
                on_progress(queued_count + existing_count, len(commands))
        return QueuedLines(work_type, queued_count, existing_count)

    @operation
    def work_progress(self, work_type: str, view: View = View()) -> Flow[WorkProgress]:
        """Count the work items of a type by status. Raises NotFound if the type has no item."""
        query = WorkTypeQuery(work_type=work_type, consistency=view.consistency)
        return self.session.get("/work_progress", WorkProgress, query)

    @operation
    def wait_for_work(
        self, work_type: str, *, on_progress: Callable[[WorkProgress], None] | None = None
    ) -> Flow[WorkProgress]:
        """Wait until every work item of a type has finished, and return their counts. A failure raises no exception.

        After the first response, the wait outlasts an outage of the cluster. `on_progress` receives the counts after
        each request.
        """
        timer = PollTimer(MAX_POLL_PAUSE_S, self.session.read_clock)
        latest_query = WorkTypeQuery(work_type=work_type, consistency=Consistency.LINEARIZABLE)
        # A replica that lags would not know the items that another process has just added or retried.
        progress = yield from self.session.get("/work_progress", WorkProgress, latest_query)
        while progress.unfinished:
            if on_progress is not None:
                on_progress(progress)
            yield Wait(timer.compute_pause_s())
            try:
                progress = yield from self.session.get("/work_progress", WorkProgress, latest_query)
            except Unreachable, Unavailable:
                progress = WorkProgress(work_type, progress.by_status, "the cluster does not respond")
        return progress


def _select_commands(lines: Iterable[object]) -> list[SweepLine]:
    """Number the lines that are commands. Raises Invalid for any line that a later request would be refused for."""
    if isinstance(lines, str):
        raise _build_error("`lines` is one string, but a list of lines is expected; use `text.splitlines()`")
    commands = []
    for number, line in enumerate(lines, 1):
        if not isinstance(line, str):
            raise _build_error(f"line {number} is {line!r}, but a string is expected; join words with `shlex.join`")
        # Joining files can leave a byte order mark at the start of any line.
        text = line.lstrip("\ufeff").strip()
        if not text or text.startswith("#"):
            continue
        if problem := _describe_invalid_line(number, text):
            raise _build_error(f"line {number} {problem}")
        commands.append(SweepLine(number, text))
    if not commands:
        raise _build_error("the sweep has no command; write one shell command per line")
    return commands


def _describe_invalid_line(number: int, text: str) -> str:
    if number > MAX_SWEEP_LINES:
        return f"exceeds the limit of {MAX_SWEEP_LINES:,} lines; split the sweep"
    if len(text) > MAX_LINE_CHARS:
        return f"has {len(text):,} characters, but the limit is {MAX_LINE_CHARS:,}; move the code into a script"
    if "\0" in text:
        return "contains a NUL character; expected text"
    if (len(text) - len(text.rstrip("\\"))) % 2:
        return "ends with a backslash, but each line is a separate command; join it with the next line"
    return ""


def _build_error(detail: str) -> Invalid:
    return Invalid(ProblemDocument("invalid", detail))


def _split_into_requests(lines: Iterable[SweepLine]) -> Iterator[tuple[SweepLine, ...]]:
    batch: list[SweepLine] = []
    batch_bytes = 0
    for line in lines:
        line_bytes = len(line.text.encode())
        if len(batch) == MAX_LINES_PER_COMMAND or batch_bytes + line_bytes > MAX_REQUEST_BYTES:
            yield tuple(batch)
            batch, batch_bytes = [], 0
        batch.append(line)
        batch_bytes += line_bytes
    yield tuple(batch)
