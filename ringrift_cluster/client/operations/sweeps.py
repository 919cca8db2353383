"""Operations that queue a sweep, and that wait for the items of a work type."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from msgspec import UNSET
from msgspec.structs import replace

from executors.pacing import PollTimer
from executors.text.shell_lines import MODEL_REFERENCE, describe_invalid_line
from ringrift_cluster.client.errors import Invalid, NotFound, Unavailable, Unreachable
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow, Wait
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.models import ModelQuery, ModelView
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.sweeps import NewLines, QueuedLines, WorkProgress, WorkTypeQuery
from statemachine.commands.sweeps import MAX_LINE_CHARS, MAX_LINES_PER_COMMAND, MAX_SWEEP_LINES, SweepLine
from statemachine.replica import Consistency
from statemachine.types import Needs

#: The text of one request, which must fit into one command of the Raft log.
MAX_REQUEST_BYTES = 200_000
#: An upper bound of the bytes that the cluster adds to a command for each model that a line names.
MODEL_INPUT_BYTES = 220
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
        timeout_s: float | None = None,
        priority: int = 50,
        depends_on: Sequence[str] = (),
        on_progress: Callable[[int, int], None] | None = None,
    ) -> Flow[QueuedLines]:
        """Queue each line of shell code as the work item `WORK_TYPE-NUMBER`, except for blank lines and comments.

        Lines are numbered from 1. Repeating the call, also after an error, queues no line twice. `on_progress` receives
        the number of lines that have been sent, and their total number. All new lines run the code version
        that is selected when the first ones are queued. Without `timeout_s`, the default time limit applies.
        """
        commands = _select_commands(lines)
        queued_count = existing_count = 0
        version = ""
        batches = list(_split_into_requests(commands))
        # A model that only a later request names must not refuse the sweep after its first lines have been queued.
        yield from self._check_models(line for batch in batches[1:] for line in batch)
        timeout = UNSET if timeout_s is None else timeout_s
        for batch in batches:
            request = NewLines(work_type, batch, project, needs, timeout, priority, tuple(depends_on), version)
            reply = yield from self.session.send(request)
            version = reply.version
            queued_count += reply.queued
            existing_count += reply.existing
            if on_progress is not None:
                on_progress(queued_count + existing_count, len(commands))
        return QueuedLines(work_type, queued_count, existing_count, version)

    def _check_models(self, lines: Iterable[SweepLine]) -> Flow[None]:
        first_lines: dict[tuple[str, str], int] = {}
        for line in lines:
            for _, config, model in MODEL_REFERENCE.findall(line.text):
                first_lines.setdefault((config, model), line.number)
        for (config, model), number in first_lines.items():
            query = ModelQuery(config=config, consistency=Consistency.LINEARIZABLE)
            try:
                yield from self.session.get(build_resource_path("models", model), ModelView, query)
            except NotFound as error:
                raise _build_error(f"line {number}: {error}") from error

    @operation
    def work_progress(self, work_type: str, view: View = View()) -> Flow[WorkProgress]:
        """Count the work items of a type by status. Raises NotFound if the type has no item."""
        query = WorkTypeQuery(work_type=work_type, consistency=view.consistency)
        return self.session.get("/work_progress", WorkProgress, query)

    @operation
    def wait_for_work(
        self,
        work_type: str,
        *,
        timeout_s: float | None = None,
        on_progress: Callable[[WorkProgress], None] | None = None,
    ) -> Flow[WorkProgress]:
        """Wait until every work item of a type has finished, and return their counts. A failure raises no exception.

        After the first response, the wait outlasts an outage of the cluster. `on_progress` receives the counts after
        each request. After `timeout_s`, the latest counts are returned, whose `unfinished` is then not 0.
        """
        timer = PollTimer(MAX_POLL_PAUSE_S, self.session.read_clock)
        latest_query = WorkTypeQuery(work_type=work_type, consistency=Consistency.LINEARIZABLE)
        # A replica that lags would not know the items that another process has just added or retried.
        progress = yield from self.session.get("/work_progress", WorkProgress, latest_query)
        while progress.unfinished and (timeout_s is None or timer.waited_s < timeout_s):
            if on_progress is not None:
                on_progress(progress)
            yield Wait(timer.compute_pause_s())
            try:
                progress = yield from self.session.get("/work_progress", WorkProgress, latest_query)
            except Unreachable, Unavailable:
                progress = replace(progress, why="the cluster does not respond")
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
    return describe_invalid_line(text)


def _build_error(detail: str) -> Invalid:
    return Invalid(ProblemDocument("invalid", detail))


def _split_into_requests(lines: Iterable[SweepLine]) -> Iterator[tuple[SweepLine, ...]]:
    batch: list[SweepLine] = []
    batch_bytes = 0
    for line in lines:
        line_bytes = len(line.text.encode()) + MODEL_INPUT_BYTES * len(set(MODEL_REFERENCE.findall(line.text)))
        if len(batch) == MAX_LINES_PER_COMMAND or batch_bytes + line_bytes > MAX_REQUEST_BYTES:
            yield tuple(batch)
            batch, batch_bytes = [], 0
        batch.append(line)
        batch_bytes += line_bytes
    yield tuple(batch)
