"""Returns a work item that has ended without a result, or whose result is lost, to the queue at an operator's request.

The retry is refused if the item cannot run again, or must not, because the cluster has moved on since it was added.
`statemachine.jobs.retries` decides on automatic retries.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.cluster import tombstones
from statemachine.cluster.stage_needs import update_needs_of_retried_item
from statemachine.commands.origins import Purpose
from statemachine.commands.work import RetryWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import CLEARED_FAILURES, OBSOLETE_ITEM_CHECKS
from statemachine.origins import get_model_origin, has_purpose
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import ReasonCode
from statemachine.work import checkpoints, fixed_versions
from statemachine.work.eligibility import missing_input_error
from statemachine.work.lost_results import has_lost_result
from statemachine.work.queue import add_dependency_outputs, check_dependencies, list_live_jobs_of_item


@handles(RetryWork)
def retry_work_item(txn: Txn, cmd: RetryWork) -> str:
    item = txn.work.require(cmd.work)
    if cmd.current_code:
        fixed_versions.switch_to_current_version(txn, item)
    if item.status is WorkStatus.PENDING:
        return item.status
    if item.status in LIVE_WORK or (item.status is WorkStatus.COMPLETED and not has_lost_result(txn.state, item)):
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"work item {cmd.work!r} is {item.status}; only failed, cancelled or expired items can be retried",
        )
    if item.shares:
        advice = f"retry its lines with `ringrift-node jobs retry --type {item.spec.work_type}`"
        raise Refused(Code.INVALID, f"{cmd.work!r} is a shared job; {advice}")
    item = txn.work.require(cmd.work)  # Its code version may have changed.
    spec = item.spec
    tombstones.refuse_retry_of_deleted_resource(txn.state, spec)
    if stopping_jobs := list_live_jobs_of_item(txn, item):
        last_job = stopping_jobs[0]
        raise Refused(
            Code.CONFLICT, f"job {last_job.job!r} is still stopping on {last_job.peer!r}; retry after it has stopped"
        )
    if spec.unique and (holder := txn.state.index.unique.get(spec.unique)):
        conflict = f"work item {holder!r} now has the unique name {spec.unique!r}"
        if txn.cluster.supports(CLEARED_FAILURES):
            conflict = (
                f"no retry is needed, because work item {holder!r} has replaced {item.work!r} as {spec.unique!r}; "
                f"follow it with `ringrift-node logs -f {holder}`"
            )
        raise Refused(Code.CONFLICT, conflict)
    check_dependencies(txn, spec)
    if error := add_dependency_outputs(txn, item):
        raise Refused(Code.INVALID, error)
    # Read the row again, because it may have just received inputs from its dependencies.
    refuse_retry_of_obsolete_item(txn.state, txn.work.require(item.work))
    update_needs_of_retried_item(txn, txn.work.require(item.work))
    now = txn.now_ms
    txn.work.change(
        item.work,
        status=WorkStatus.PENDING,
        attempts=0,
        grants_before=item.grants,
        job="",
        ready_at_ms=now,
        expires_at_ms=now + spec.ttl_ms if spec.ttl_ms else 0,
        finished_at_ms=0,
        failed_on=(),
        reason=cmd.reason,
        error_class="",
    )
    if item.replacements:
        txn.work.change(item.work, replacements=0)
    if item.cleared or item.reason_code or item.progress or item.time_limit_stops:
        row = txn.work.require(item.work)
        txn.work.put(item.work, replace(row, cleared=UNSET, reason_code=UNSET, progress=UNSET, time_limit_stops=UNSET))
    checkpoints.reinstate_suspected_checkpoints(txn, item)  # The user may have fixed the program.
    txn.emit("WorkRetried", item.work, reason=cmd.reason, **txn.work_event_details(item.spec))
    return WorkStatus.PENDING


def refuse_retry_of_obsolete_item(state: State, item: Work) -> None:
    """Refuse to retry an item that could not run, whose result would be ignored, or that would undo later training."""
    if state.cluster.supports(OBSOLETE_ITEM_CHECKS) and (problem := explain_why_item_is_obsolete(state, item)):
        raise Refused(Code.CONFLICT, f"cannot retry work item {item.work!r}: {problem}")


def explain_why_item_is_obsolete(state: State, item: Work) -> str:
    """Return why an item must not be retried, or an empty string."""
    spec = item.spec
    if item.reason_code is ReasonCode.OUTDATED_INPUT and has_purpose(item, Purpose.SELFPLAY):
        return f"the pipeline has replaced it ({item.reason}); the pipeline queues the next self-play items itself"
    if error := missing_input_error(state, item):
        return f"{error}; upload the file, or add a new item"
    if item.expired_inputs:
        return "some of its input files have been deleted; add a new item"
    if problem := fixed_versions.explain_unlisted_version(state, spec):
        return problem
    test = state.gauntlets.get(spec.gauntlet) or state.plans.get(spec.gauntlet)
    if test is not None and test.status != "running":
        return f"its test {spec.gauntlet!r} is {test.status}; start a new test"
    if problem := explain_why_branch_has_moved_on(state, item):
        return problem
    if _would_replace_newer_training_state(state, item):
        return (
            f"{spec.config} has a newer model or training state, and training would continue from this item's older "
            "state instead; the pipeline queues the next training item itself"
        )
    if _has_pipeline_trained_since_failure(state, item):
        return f"{spec.config} has trained a newer model since; the pipeline queues the next training item itself"
    return ""


def explain_why_branch_has_moved_on(state: State, item: Work) -> str:
    """Return why the branch of an item has no more use for it, or an empty string."""
    branch = state.branches.get(item.spec.config)
    if branch is None:
        return ""
    # An item that was added after the branch had ended, such as a match between its models, does not depend on it.
    if branch.finished_at_ms and item.created_at_ms <= branch.finished_at_ms:
        return f"its branch {branch.branch} is {branch.status}; start a new branch"
    if item.seq < branch.since:
        return f"its branch {branch.branch} has been restarted with other settings; the branch queues its own items"
    return ""


def _has_pipeline_trained_since_failure(state: State, item: Work) -> bool:
    """Return whether an item of the pipeline's training has failed, and a later one has produced a model."""
    _, digest = next(reversed(state.index.models.get(item.spec.config, ())), (0, ""))
    if not digest or item.status is not WorkStatus.FAILED or not state.cluster.supports(CLEARED_FAILURES):
        return False
    model = state.models[digest]
    is_from_pipeline = get_model_origin(state.artifacts, model).purpose is Purpose.TRAINING
    return has_purpose(item, Purpose.TRAINING) and is_from_pipeline and model.seq > item.seq


def _would_replace_newer_training_state(state: State, item: Work) -> bool:
    """Return whether an item trains with state, and its config has gained a state or a model since it was added."""
    spec, template = item.spec, state.template(item.spec.template)
    if spec.work_type != "training" or item.reproduces or template is None or not template.state:
        return False
    states = state.index.artifacts.get((TRAINING_STATE, spec.config), ())
    models = state.index.models.get(spec.config, ())
    newest_state_seq, _ = next(reversed(states), (0, ""))
    newest_model_seq, _ = next(reversed(models), (0, ""))
    return max(newest_state_seq, newest_model_seq) > item.seq
