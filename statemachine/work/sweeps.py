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
from statemachine.work.eligibility import missing_input_error
from statemachine.work.fixed_versions import is_same_request
from statemachine.work.kept_lines import refuse_too_many_lines
from statemachine.work.queue import check_dependencies
from statemachine.work.user_commands import build_command_spec, match_default_timeout


@handles(AddLines)
def queue_lines(txn: Txn, cmd: AddLines) -> int | dict[str, object]:
    """Queue the lines that do not exist yet. Return their number, together with their code version if they have one."""
    _refuse_invalid_sweep(txn, cmd)
    template = SWEEP_TEMPLATE_PREFIX + cmd.project
    common_spec = build_command_spec(
        txn.state, cmd, work=cmd.work_type, work_type=cmd.work_type, template=template, version=cmd.version
    )
    now, added_count = txn.now_ms, 0
    for line in cmd.lines:
        spec = replace(
            common_spec, work=f"{cmd.work_type}-{line.number}", depends_on=cmd.depends_on, inputs=line.inputs
        )
        existing = txn.work.get(spec.work)
        if existing is None:
            check_dependencies(txn, spec)
            # An event for each line would displace all other events.
            item = Work(spec, WorkStatus.PENDING, txn.next_seq(), now, now, origin=txn.origin, line=line.text)
            if line.inputs and (error := missing_input_error(txn.state, item)):
                raise Refused(Code.INVALID, f"line {line.number} cannot run: {error}; choose another file")
            txn.work.put(spec.work, item)
            added_count += 1
        elif existing.line != line.text or not _has_same_options(existing, spec):
            difference = "another command; add new commands at the end of the file"
            if existing.line == line.text:
                difference = "another project, time limit, priority, needs or dependencies; repeat the earlier options"
            raise Refused(
                Code.CONFLICT,
                f"line {line.number} already exists as the work item {spec.work!r} with {difference}, "
                "or choose another work type",
            )
    refuse_too_many_lines(txn.state, added_count)
    return {"queued": added_count, "version": common_spec.version} if common_spec.version else added_count


def _has_same_options(line: Work, spec: AddWork) -> bool:
    # A name such as `champion` may mean another model than when the line was queued.
    return is_same_request(replace(line.spec, inputs=spec.inputs), match_default_timeout(line, spec))


def _refuse_invalid_sweep(txn: Txn, cmd: AddLines) -> None:
    refuse_sweep_being_purged(txn.state, cmd.work_type)
    if cmd.work_type in (*TYPES_WITH_RESULTS, COMMAND_WORK_TYPE, SHARED_ITEM_NAME):
        raise Refused(Code.INVALID, f"the work type {cmd.work_type!r} is built in; give the sweep a name of its own")
    if cmd.needs.nodes > 1:
        raise Refused(Code.INVALID, f"a line runs on one node, but the sweep needs {cmd.needs.nodes}; omit `nodes`")
