"""Work items that run one command line, as `ringrift-node run` queues them.

Such an item has no setting template/NAME. `State.template` derives a template from the item's row, so the scheduler,
the autoscaler and the agents need no special case, and nothing remains after the row has expired.

A command can have any side effect, so it runs at most once. The agent reports the job as running before it starts the
process, and after that report the item is requeued only to continue from a new checkpoint at the default time limit.
Its failures say nothing about its node or other commands.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.work import CancelWork, RunCommand
from statemachine.errors import Code, Refused
from statemachine.feature_levels import COMMAND_BATCHES
from statemachine.schema.work import (
    COMMAND_TEMPLATE_PREFIX,
    COMMAND_WORK_TYPE,
    URGENT_COMMAND_PRIORITY,
    CommandLine,
    WorkStatus,
)
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work.queue import add_work_item, cancel_work_item
from statemachine.work.user_commands import build_command_spec, match_default_timeout

#: The priority of the later commands of a batch, which is the default of all work items.
BATCH_PRIORITY = 50
#: An urgent command that was queued or started within this time marks the next command as part of a batch. After this
#: time, another urgent command is admitted, so that a long command does not take the precedence away for days.
BATCH_INTERVAL_MS = 600_000
MAX_URGENT_COMMANDS = 2

_RESTORE_REASON = "the command may have run before the cluster was restored; retry it if it has not"


@handles(RunCommand)
def queue_command(txn: Txn, cmd: RunCommand) -> dict[str, object]:
    """Queue a command. Repeating the request with the same ID has no effect."""
    if cmd.needs.nodes > 1:
        raise Refused(Code.INVALID, f"a command runs on one node, but {cmd.work!r} needs {cmd.needs.nodes} nodes")
    template = COMMAND_TEMPLATE_PREFIX + cmd.work
    spec = build_command_spec(txn.state, cmd, work=cmd.work, work_type=COMMAND_WORK_TYPE, template=template)
    command = CommandLine(cmd.argv, cmd.env, cmd.project, txn.state.find_interpreter_of_project(cmd.project))
    existing = txn.work.get(cmd.work)
    if existing is not None:
        # The project's interpreter may have changed since the first request.
        is_same = existing.command and replace(existing.command, python=command.python) == command
        if not is_same:
            raise Refused(
                Code.CONFLICT, f"work item {cmd.work!r} already exists with another command; choose another ID"
            )
        spec = match_default_timeout(existing, spec)
    priority = choose_command_priority(txn.state, cmd) if txn.cluster.supports(COMMAND_BATCHES) else cmd.priority
    return add_work_item(txn, replace(spec, priority=priority), command=command)


def choose_command_priority(state: State, cmd: RunCommand) -> int:
    """Return the priority with which a command is queued. A batch of urgent commands would starve training."""
    existing = state.work.get(cmd.work)
    if existing is not None:
        # The queue, and the release of the client with its default, may have changed since the first request.
        return existing.spec.priority
    if cmd.priority == URGENT_COMMAND_PRIORITY and _is_batch_in_progress(state):
        return BATCH_PRIORITY
    return cmd.priority


def _is_batch_in_progress(state: State) -> bool:
    if len(state.index.urgent_commands) >= MAX_URGENT_COMMANDS:
        return True
    for name in state.index.urgent_commands:
        item = state.work[name]
        job = state.jobs.get(item.job)
        since_ms = item.ready_at_ms if job is None else job.granted_at_ms
        if state.now_ms - since_ms < BATCH_INTERVAL_MS:
            return True
    return False


def cancel_unstarted_commands_after_restore(txn: Txn) -> None:
    """Cancel the commands that are not known to have started, because the lost log entries may record their start."""
    unstarted = (item for item in txn.work.rows.values() if item.status in (WorkStatus.PENDING, WorkStatus.CLAIMED))
    for name in sorted(item.work for item in unstarted if item.command):
        cancel_work_item(txn, CancelWork(name, _RESTORE_REASON))
