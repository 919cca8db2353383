"""The work queue and the state transitions of work items. `assignment` creates their jobs.

pending -> claimed -> running -> completed
pending -> cancelled | expired
claimed, running -> pending              the job failed and attempts remain (see `retries`)
pending -> running | completed           a replaced job has returned (see `replacements`)
claimed, running -> failed               no attempts remain (see `retries`)
running -> expired                       the node of a self-play job is lost (see `returns`)
failed, expired -> running | cancelled   the lost job with which the item ended has returned, or must not continue
failed, cancelled, expired -> pending    an operator retried the item (see `manual_retries`)
completed -> pending                     an operator retried an item whose result is lost (see `lost_results`)
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine import stored_texts
from statemachine.cluster import tombstones
from statemachine.commands.origins import Purpose, RowOrigin
from statemachine.commands.work import AddWork, AddWork2, AddWork3, AddWork4, CancelWork, CancelWork2
from statemachine.errors import Code, Refused
from statemachine.feature_levels import CLEARED_FAILURES, FAILURE_SERIES, MULTIPLE_OUTPUT_INPUTS, STRICT_DEPENDENCIES
from statemachine.origins import was_created_by_request
from statemachine.reasons import build_reason_code_field
from statemachine.schema.jobs import LIVE_JOB, Desired, Job
from statemachine.schema.work import (
    COMMAND_TEMPLATE_PREFIX,
    LIVE_WORK,
    OPEN_WORK,
    SWEEP_TEMPLATE_PREFIX,
    WORK_TRANSITIONS,
    CommandLine,
    Work,
    WorkStatus,
    get_last_job_id,
)
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Input, Take, is_valid_id
from statemachine.work import chains, gang_members, retention
from statemachine.work import window as work_window
from statemachine.work.fixed_versions import choose_version_for_item, is_same_request
from statemachine.work.replaced_jobs import is_result_awaited

#: Aliases for speed: each lookup of an enum member on its class costs a Python call.
_PENDING, _COMPLETED = WorkStatus.PENDING, WorkStatus.COMPLETED


def refuse_illegal_status_change(item: Work, to: WorkStatus) -> None:
    if (item.status, to) not in WORK_TRANSITIONS:
        raise Refused(Code.ILLEGAL_TRANSITION, f"work item {item.work!r} is {item.status} and cannot become {to}")


def _build_content_conflict_error(work: str) -> Refused:
    return Refused(Code.CONFLICT, f"work item {work!r} already exists with different content; choose another ID")


@handles(AddWork)
def add_work_item(
    txn: Txn,
    cmd: AddWork,
    takes: tuple[Take, ...] | UnsetType = UNSET,
    window: tuple[str, ...] | UnsetType = UNSET,
    command: CommandLine | UnsetType = UNSET,
    origin: RowOrigin | UnsetType = UNSET,
) -> dict[str, object]:
    """Queue a work item. Adding an identical item with the same ID has no effect."""
    origin = origin or txn.origin
    existing = txn.work.get(cmd.work)
    if existing is not None:
        if is_same_request(existing.spec, cmd):
            return {"work": cmd.work, "status": existing.status, "repeat": True}
        raise _build_content_conflict_error(cmd.work)
    if not (is_valid_id(cmd.work) and is_valid_id(cmd.work_type)):
        raise Refused(
            Code.INVALID,
            f"invalid work ID {cmd.work!r} or type {cmd.work_type!r}: both must start with a letter or digit and "
            "contain only letters, digits and ._:@/+-",
        )
    state = txn.state
    if state.tombstones:
        tombstones.refuse_item_of_deleted_config(state, cmd, origin)
    group = state.index.group(cmd.work_type, cmd.config)
    if group is not None and group.counts[_PENDING] >= state.limits.pending_per_class:
        raise Refused(
            Code.LIMIT,
            f"the queue for {cmd.work_type} {cmd.config} is full (pending items: {group.counts[_PENDING]}); "
            "wait for some items to finish, or raise limits.pending_per_class",
        )
    if cmd.unique and (holder := state.index.unique.get(cmd.unique)):
        raise Refused(Code.CONFLICT, f"work item {holder!r} already has the unique name {cmd.unique!r}")
    # The template of a command or of a sweep belongs to its own items.
    is_derived = cmd.template.startswith((COMMAND_TEMPLATE_PREFIX, SWEEP_TEMPLATE_PREFIX))
    is_template_usable = not is_derived and state.template(cmd.template)
    if cmd.template and not is_template_usable and not command:
        raise Refused(
            Code.INVALID, f"setting template/{cmd.template} does not exist; add it or specify another template"
        )
    if cmd.asks_for_gang and not cmd.template:
        raise Refused(
            Code.INVALID,
            f"work item {cmd.work!r} needs several nodes, which an external worker cannot provide; specify a template",
        )
    if cmd.work in cmd.depends_on:
        raise Refused(Code.INVALID, f"work item {cmd.work!r} cannot depend on itself")
    if cmd.depends_on:
        check_dependencies(txn, cmd)
    if origin and origin.purpose is Purpose.REQUEST and not command:
        cmd = replace(cmd, version=choose_version_for_item(state, cmd))
    now = txn.now_ms
    txn.work.put(
        cmd.work,
        Work(
            spec=cmd,
            status=_PENDING,
            seq=txn.next_seq(),
            created_at_ms=now,
            ready_at_ms=now,
            expires_at_ms=now + cmd.ttl_ms if cmd.ttl_ms else 0,
            takes=takes,
            window=window,
            command=command,
            origin=origin,
        ),
    )
    txn.emit("WorkQueued", cmd.work, type=cmd.work_type, config=cmd.config)
    return {"work": cmd.work, "status": "pending"}


def _convert_to_plain_add_work_command(cmd: AddWork) -> AddWork:
    """Convert a newer version of the command to the plain `AddWork` that is stored in the row."""
    return AddWork(*(getattr(cmd, name) for name in AddWork.__struct_fields__))


@handles(AddWork3)
def add_item_with_training_window(txn: Txn, cmd: AddWork3) -> dict[str, object]:
    """Queue an item that reads the current training window of its config."""
    window = _select_training_window(txn, cmd, cmd.window_games)
    return add_work_item(txn, _convert_to_plain_add_work_command(cmd), window=window)


def _select_training_window(txn: Txn, cmd: AddWork, games: int) -> tuple[str, ...]:
    files = work_window.select_training_window(txn.state, cmd.config, games, only_available=True)
    if not files:
        raise Refused(Code.CONFLICT, f"work item {cmd.work!r} needs games of {cmd.config}, but no live node has any")
    return tuple(file.digest for file in files)


@handles(AddWork4)
def add_item_with_optional_fields(txn: Txn, cmd: AddWork4) -> dict[str, object]:
    if cmd.origin is not None:
        _refuse_foreign_rows(txn, cmd)
    origin = cmd.origin or UNSET
    window = _select_training_window(txn, cmd, cmd.window_games) if cmd.window_games else UNSET
    if cmd.takes:
        return add_item_with_dependency_inputs(txn, cmd, window, origin)
    return add_work_item(txn, _convert_to_plain_add_work_command(cmd), window=window, origin=origin)


def _refuse_foreign_rows(txn: Txn, cmd: AddWork4) -> None:
    """Refuse a request that states an origin, and a stage whose IDs a request took after the controller chose them."""
    if txn.origin:
        raise Refused(Code.INVALID, f"work item {cmd.work!r} states its origin, which only the cluster does; omit it")
    is_training = cmd.origin is not None and cmd.origin.purpose is Purpose.TRAINING
    for name in (cmd.work, *(cmd.depends_on if is_training else ())):
        item = txn.work.get(name)
        if item is not None and was_created_by_request(item):
            raise Refused(Code.CONFLICT, f"a user has added the work item {name!r}; choose another ID")


@handles(AddWork2)
def add_item_with_dependency_inputs(
    txn: Txn, cmd: AddWork2, window: tuple[str, ...] | UnsetType = UNSET, origin: RowOrigin | UnsetType = UNSET
) -> dict[str, object]:
    """Queue a work item that uses the outputs of its dependencies as inputs."""
    level = txn.cluster.feature_level

    def is_from_dependency(file: Input) -> bool:
        return any(chains.is_input_from_dependency(take, file.name, level) for take in cmd.takes)

    names = {take.name for take in cmd.takes} | {file.name for file in cmd.inputs}
    has_duplicate_names = len(names) < len(cmd.takes) + len(cmd.inputs)
    if has_duplicate_names or any(map(is_from_dependency, cmd.inputs)):
        raise Refused(Code.INVALID, f"work item {cmd.work!r} has two inputs with the same name")
    if undeclared := {take.work for take in cmd.takes}.difference(cmd.depends_on):
        raise Refused(
            Code.INVALID,
            f"work item {cmd.work!r} uses an output of {min(undeclared)!r} but does not list it in depends_on",
        )
    spec = _convert_to_plain_add_work_command(cmd)
    existing = txn.work.get(cmd.work)
    if existing is not None:
        explicit_inputs = tuple(file for file in existing.spec.inputs if not is_from_dependency(file))
        original_spec = replace(existing.spec, inputs=explicit_inputs)
        if existing.takes == cmd.takes and is_same_request(original_spec, spec):
            return {"work": cmd.work, "status": existing.status, "repeat": True}
        raise _build_content_conflict_error(cmd.work)
    response = add_work_item(txn, spec, cmd.takes, window, origin=origin)
    if error := add_dependency_outputs(txn, txn.work.require(cmd.work)):
        raise Refused(Code.INVALID, error)
    return response


def add_dependency_outputs(txn: Txn, item: Work) -> str:
    """Add the outputs of completed dependencies to an item's inputs. Return an error if one is missing, or else ""."""
    inputs, level = item.spec.inputs, txn.cluster.feature_level
    for take in item.takes or ():
        producer = txn.work.get(take.work)
        is_taken = any(chains.is_input_from_dependency(take, i.name, level) for i in item.spec.inputs)
        if is_taken or producer is None or producer.status is not _COMPLETED:
            continue
        outputs = txn.jobs.require(producer.job).outputs
        matching = chains.select_outputs(take, outputs, level)
        if not matching:
            output_paths = ", ".join(output.path for output in outputs[:10]) or "nothing"
            return stored_texts.OUTPUT_MISSING.render(
                txn, producer=take.work, output=take.output or "file", consumer=item.work, paths=output_paths
            )
        inputs = (*inputs, *(Input(name, output.digest) for name, output in matching.items()))
    if len(inputs) > chains.MAX_INPUTS and txn.cluster.supports(MULTIPLE_OUTPUT_INPUTS):
        return (
            f"work item {item.work!r} would have {len(inputs)} inputs, but the limit is {chains.MAX_INPUTS}; declare "
            "the previous stage's files as one directory"
        )
    if inputs is not item.spec.inputs:
        txn.work.change(item.work, spec=replace(item.spec, inputs=inputs))
    return ""


def pass_outputs_to_dependents(txn: Txn, producer: str) -> None:
    """Pass a completed item's outputs to its dependents, and cancel those that need an output that is missing."""
    if producer not in txn.state.index.dependents:
        return
    for dependent in pending_dependents(txn, producer):
        if error := add_dependency_outputs(txn, dependent):
            cancel_work_item(txn, CancelWork(dependent.work, error[:256]))


def pending_dependents(txn: Txn, dependency: str) -> Iterator[Work]:
    """Return the pending work items that depend on the given item."""
    names: Iterable[str] = txn.state.index.dependents.get(dependency, ())
    if txn.cluster.supports(STRICT_DEPENDENCIES):
        # Sort for determinism: a retry moves an item to the end of the index, but snapshots do not preserve that order.
        names = sorted(names, key=lambda name: txn.work.require(name).seq)
    dependents = map(txn.work.require, names)
    return (item for item in dependents if item.status is _PENDING)


def cancel_dependents(txn: Txn, item: Work) -> None:
    """Cancel all direct and indirect dependents of an item that has ended without a result, unless one is awaited."""
    if not is_result_awaited(txn.state, item):
        _cancel_all_dependents(txn, item)


def cancel_dependents_of_expiring_item(txn: Txn, item: Work) -> None:
    """The retention period can be shorter than the wait for a lost command."""
    if is_result_awaited(txn.state, item):
        _cancel_all_dependents(txn, item)


def _cancel_all_dependents(txn: Txn, item: Work) -> None:
    if not txn.cluster.supports(STRICT_DEPENDENCIES):
        return
    reason = stored_texts.DEPENDENCY_ENDED.render(txn, dependency=item.work, status=item.status, reason=item.reason)
    names = [item.work]
    for name in names:
        for dependent in pending_dependents(txn, name):
            _mark_cancelled(txn, CancelWork(dependent.work, reason[:1024]), with_dependency=True)
            names.append(dependent.work)


def check_dependencies(txn: Txn, spec: AddWork) -> None:
    """Refuse a work item if one of its dependencies does not exist or has finished without a result."""
    if not txn.cluster.supports(STRICT_DEPENDENCIES):
        return
    for name in spec.depends_on:
        dependency = txn.work.get(name)
        if dependency is None:
            raise Refused(
                Code.INVALID,
                f"work item {spec.work!r} depends on {name!r}, which does not exist; add the dependency first, or omit "
                "it if it has already completed and been deleted",
            )
        tombstones.refuse_sweep_being_purged(txn.state, dependency.spec.work_type)
        may_complete = dependency.status in OPEN_WORK or is_result_awaited(txn.state, dependency)
        if not may_complete and dependency.status is not _COMPLETED:
            raise Refused(
                Code.INVALID,
                f"work item {spec.work!r} depends on {name!r}, which is {dependency.status}; "
                f"retry the dependency first ({dependency.reason})",
            )


@handles(CancelWork)
@handles(CancelWork2)
def cancel_work_item(txn: Txn, cmd: CancelWork) -> str:
    """Cancel a work item. Its live job, if any, is asked to stop, and the job's result is discarded."""
    item = txn.work.require(cmd.work)
    if item.status is WorkStatus.CANCELLED:
        return item.status
    may_reopen = _may_lost_job_reopen_item(txn, item)
    if item.status is WorkStatus.FAILED and txn.cluster.supports(CLEARED_FAILURES) and not may_reopen:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"work item {item.work!r} has already failed; to clear its alert, run "
            f"`ringrift-node jobs dismiss {item.work}`",
        )
    live = item.status in LIVE_WORK
    if not may_reopen:
        refuse_illegal_status_change(item, WorkStatus.CANCELLED)
    reason = cmd.reason or "cancelled"
    if live:
        for job in list_live_jobs_of_item(txn, item):
            txn.jobs.change(job.job, desired=Desired.STOP, reason=reason)
    for cancelled_item in (*list_unfinished_lines(txn.state, item), item):
        cancel_dependents(txn, _mark_cancelled(txn, replace(cmd, work=cancelled_item.work, reason=reason)))
    return WorkStatus.CANCELLED


def _may_lost_job_reopen_item(txn: Txn, item: Work) -> bool:
    last_job = txn.jobs.get(get_last_job_id(item))
    is_awaited = last_job is not None and bool(last_job.desired_on_return)
    return is_awaited and item.status in (WorkStatus.FAILED, WorkStatus.EXPIRED)


def list_live_jobs_of_item(txn: Txn, item: Work) -> list[Job]:
    """Return an item's live job, or the live members of its gang. Replaced jobs do not count."""
    job = txn.jobs.get(item.job)
    jobs = gang_members.list_gang_members(txn.jobs.rows, job) if job is not None else []
    return [member for member in jobs if member.actual in LIVE_JOB and not member.replaced]


def list_unfinished_lines(state: State, item: Work) -> list[Work]:
    """Return the lines that an item's shared job is running or has yet to run, in their order."""
    lines = map(state.work.get, item.shares.names if item.shares else ())
    return [line for line in lines if line is not None and line.job == item.job and line.status in LIVE_WORK]


def _mark_cancelled(txn: Txn, cmd: CancelWork, *, with_dependency: bool = False) -> Work:
    if txn.cluster.supports(FAILURE_SERIES):
        txn.work.put(cmd.work, replace(txn.work.require(cmd.work), cancelled_with_dependency=with_dependency or UNSET))
    code_field = build_reason_code_field(txn.cluster, cmd)
    item = txn.work.change(
        cmd.work, status=WorkStatus.CANCELLED, finished_at_ms=txn.now_ms, reason=cmd.reason, **code_field
    )
    txn.emit("WorkCancelled", cmd.work, reason=cmd.reason, **txn.work_event_details(item.spec))
    return item


def handle_item_deadline(txn: Txn, item: Work) -> None:
    """Expire a pending item whose TTL has passed, or delete a finished item and its jobs after the retention period."""
    if item.status is WorkStatus.PENDING:
        waited_ms = txn.now_ms - item.created_at_ms
        reason = stored_texts.WORK_EXPIRED.render(txn, waited_ms=waited_ms, ttl_ms=item.spec.ttl_ms)
        expired_item = txn.work.change(item.work, status=WorkStatus.EXPIRED, finished_at_ms=txn.now_ms, reason=reason)
        txn.emit("WorkExpired", item.work, **txn.work_event_details(item.spec))
        cancel_dependents(txn, expired_item)
        return
    retention.delete_finished_item(txn, item)
