"""Counts a program's failures against a node only after the same work has succeeded on another node.

Until then, the node records them as consecutive failures of that program. A long series keeps only that program off
the node (see `ringrift_cluster.scheduler.node_objections`), so that other nodes try it and supply the comparison.
"""

from __future__ import annotations

from statemachine.feature_levels import CONFIRMED_FAILURES
from statemachine.jobs import quarantine
from statemachine.jobs.checkpoint_fallback import has_left_checkpoint_unchanged
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer, ProgramFailures
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work.gang_members import list_failed_jobs_since_manual_retry
from statemachine.work.project_versions import identify_program

#: Maximum number of programs whose failures a node records.
MAX_RECORDS = 16


def record_failure(txn: Txn, job: Job, error_class: str) -> None:
    """Record a failure that the job's node may have caused."""
    if not txn.cluster.supports(CONFIRMED_FAILURES):
        if not quarantine.is_program_probably_at_fault(txn, job, error_class):
            quarantine.count_failures_against_node(txn, job.peer)
    elif error_class != "user" or not has_left_checkpoint_unchanged(txn, job):  # The checkpoint may be torn.
        _extend_failure_series(txn, job)


def record_hang_with_result(txn: Txn, job: Job) -> None:
    """Record a job that was stopped because it hung, but that has delivered a result."""
    if txn.cluster.supports(CONFIRMED_FAILURES):
        _extend_failure_series(txn, job)
    else:
        quarantine.count_failures_against_node(txn, job.peer)


def _extend_failure_series(txn: Txn, job: Job) -> None:
    node = txn.peers.get(job.peer)
    if node is None:
        return
    program = identify_program(txn.state, txn.work.require(job.work).spec)
    previous = _find_failures(node, program)
    count = _count_after_decay(txn, previous) + 1 if previous else 1
    records = (*_list_other_failures(node, program), ProgramFailures(program, count, txn.now_ms, job.work))
    txn.peers.change(node.peer, program_failures=records[-MAX_RECORDS:])


def record_success(txn: Txn, job: Job) -> None:
    """Credit the node of a job that has succeeded, and count the failures of the same work against other nodes."""
    state = txn.state
    quarantine.halve_node_failure_count(txn, job.peer)
    if not state.index.program_failures:
        return
    item = txn.work.require(job.work)
    program = identify_program(state, item.spec)
    failing_nodes = sorted(state.index.program_failures.get(program, ()))
    if not failing_nodes:
        return
    if job.peer in failing_nodes:
        # The program has also failed on a node that can run it, so the cause was probably shared.
        for name in failing_nodes:
            _delete_failures(txn, name, program)
        return
    tried_nodes = {failed.peer for failed in list_failed_jobs_since_manual_retry(state.jobs, item)}
    for name in failing_nodes:
        failures = _find_failures(state.peers[name], program)
        assert failures is not None
        if name in tried_nodes or _is_same_work(item, state.work.get(failures.work)):
            _delete_failures(txn, name, program)
            quarantine.count_failures_against_node(txn, name, _count_after_decay(txn, failures))


def find_nodes_where_program_keeps_failing(state: State, program: str) -> dict[str, ProgramFailures]:
    """Return the nodes that a program avoids. The threshold and the duration are those of a quarantine."""
    records = {
        name: _find_failures(state.peers[name], program) for name in state.index.program_failures.get(program, ())
    }
    return {
        name: failures
        for name, failures in records.items()
        if failures is not None
        and failures.count >= state.limits.failures_before_hold
        and state.now_ms < failures.at_ms + quarantine.get_quarantine_duration_ms(state.timing)
    }


def _is_same_work(item: Work, other: Work | None) -> bool:
    """Return whether two items of one program differ only in their seeds. Bad parameters can break a good program."""
    if other is None or item.reads != other.reads:
        return False
    return {**item.spec.params, "seed": ""} == {**other.spec.params, "seed": ""}


def _count_after_decay(txn: Txn, failures: ProgramFailures) -> int:
    return quarantine.decayed_count(failures.count, failures.at_ms, txn.now_ms, txn.state.timing)


def _find_failures(node: Peer, program: str) -> ProgramFailures | None:
    return next((failures for failures in node.program_failures or () if failures.program == program), None)


def _list_other_failures(node: Peer, program: str) -> tuple[ProgramFailures, ...]:
    return tuple(failures for failures in node.program_failures or () if failures.program != program)


def _delete_failures(txn: Txn, name: str, program: str) -> None:
    txn.peers.change(name, program_failures=_list_other_failures(txn.peers.require(name), program))
