"""Queues the lines of a sweep, as `ringrift-node work add --each` reads them from a file.

Each line is a work item of the sweep's type. `State.template` derives the template, so nothing remains after the rows
have expired. A line that fails is not repeated, but a line whose node is lost is. `statemachine.jobs.shared_jobs` lets
short lines share a job.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.cluster.tombstones import refuse_sweep_being_purged
from statemachine.commands.sweeps import AddLines
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Refused
from statemachine.schema.work import (
    COMMAND_WORK_TYPE,
    SHARED_ITEM_NAME,
    SWEEP_TEMPLATE_PREFIX,
    TYPES_WITH_RESULTS,
    Work,
    WorkStatus,
)
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work.kept_lines import refuse_too_many_lines
from statemachine.work.queue import check_dependencies


@handles(AddLines)
def queue_lines(txn: Txn, cmd: AddLines) -> int:
    """Queue the lines that do not exist yet, and return their number."""
    _refuse_invalid_sweep(txn, cmd)
    common_spec = AddWork(
        work=cmd.work_type,
        work_type=cmd.work_type,
        priority=cmd.priority,
        template=SWEEP_TEMPLATE_PREFIX + cmd.project,
        depends_on=cmd.depends_on,
        needs=cmd.needs,
        max_attempts=1,
        timeout_ms=cmd.timeout_ms,
        at_ms=cmd.at_ms,
    )
    now, added_count = txn.now_ms, 0
    for line in cmd.lines:
        spec = replace(common_spec, work=f"{cmd.work_type}-{line.number}")
        existing = txn.work.get(spec.work)
        if existing is None:
            check_dependencies(txn, spec)
            # An event for each line would displace all other events.
            item = Work(spec, WorkStatus.PENDING, txn.next_seq(), now, now, origin=txn.origin, line=line.text)
            txn.work.put(spec.work, item)
            added_count += 1
        elif existing.line != line.text or replace(existing.spec, at_ms=cmd.at_ms) != spec:
            difference = "another command; add new commands at the end of the file"
            if existing.line == line.text:
                difference = "another project, time limit, priority, needs or dependencies; repeat the earlier options"
            raise Refused(
                Code.CONFLICT,
                f"line {line.number} already exists as the work item {spec.work!r} with {difference}, "
                "or choose another work type",
            )
    refuse_too_many_lines(txn.state, added_count)
    return added_count


def _refuse_invalid_sweep(txn: Txn, cmd: AddLines) -> None:
    refuse_sweep_being_purged(txn.state, cmd.work_type)
    if cmd.work_type in (*TYPES_WITH_RESULTS, COMMAND_WORK_TYPE, SHARED_ITEM_NAME):
        raise Refused(Code.INVALID, f"the work type {cmd.work_type!r} is built in; give the sweep a name of its own")
    if cmd.needs.nodes > 1:
        raise Refused(Code.INVALID, f"a line runs on one node, but the sweep needs {cmd.needs.nodes}; omit `nodes`")
    if cmd.project and txn.state.project(cmd.project) is None:
        raise Refused(Code.NOT_FOUND, f"project {cmd.project!r} does not exist; add it, or specify another project")
