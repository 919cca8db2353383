"""Cancels a training item and its other stages if they wait for files that only unreliable nodes have.

The training controller then queues new items without those files. New items start from the beginning, so the wait for
a file's node depends on the work that a cancellation discards:

    no work                       no wait
    up to `dead_after_ms`         until the node is suspect, so that the restart of a voter discards nothing
    more than `dead_after_ms`     until the node is dead

The items also wait until the node is dead if new items could not run either, for example because the missing file is
the model or the state from which training continues.
"""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.controllers.work_items import (
    build_training_series,
    cancel_item_with_lost_input,
    is_available,
    is_readable_now,
    list_numbered_items_and_next_names,
    was_chain_cancelled_for_lost_input,
)
from ringrift_cluster.scheduler.node_judgement import NodeJudge, Standing
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands import Command
from statemachine.jobs.input_waits import is_preparing
from statemachine.models.training_line import find_head
from statemachine.models.training_states import find_reason_training_must_wait
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.work.replaced_jobs import list_jobs_that_may_return, list_reinstatable_jobs
from statemachine.work.window import select_training_window

#: After this many cancellations, a generation waits until a node is dead, so that flapping nodes cannot starve it.
MAX_EARLY_CANCELLATIONS = 3


def cancel_chain_with_lost_inputs(state: State, chain: list[Work]) -> list[Command]:
    """Return the cancellations for `chain`, which is an item followed by its dependencies."""
    digests = (digest for item in chain for digest in _list_awaited_inputs(state, item))
    missing_files = _sample_unreadable_files(state, digests)
    if not missing_files or _is_worth_waiting(state, chain, missing_files):
        return []
    return [cancel_item_with_lost_input(item) for item in chain if item.status in OPEN_WORK]


def _list_awaited_inputs(state: State, item: Work) -> Iterable[str]:
    if any(is_node_reliable(state.peers[job.peer]) for job in list_reinstatable_jobs(state, item)):
        return ()  # The item is about to return to that job.
    if item.status is WorkStatus.PENDING:
        return item.reads
    job = state.jobs.get(item.job)
    if job is None or not is_preparing(job) or not is_node_reliable(state.peers[job.peer]):
        return ()
    # The job may have fetched the last copy of its state, and not have reported that copy yet.
    states = {file.digest for file in item.spec.inputs if file.name == "state"}
    return [digest for digest in item.reads if digest not in states]


def _sample_unreadable_files(state: State, digests: Iterable[str]) -> list[str]:
    """Check one file per distinct set of holders, because a training window has thousands of files on a few nodes."""
    digests_by_holders = {_get_holders(state, digest): digest for digest in digests}
    return [digest for digest in digests_by_holders.values() if not is_readable_now(state, digest)]


def _get_holders(state: State, digest: str) -> tuple[str, ...]:
    artifact = state.artifacts.get(digest)
    return artifact.holders if artifact is not None else ()


def _is_worth_waiting(state: State, chain: list[Work], missing_files: list[str]) -> bool:
    if not all(_get_holders(state, digest) for digest in missing_files):
        return False
    key = chain[0].spec.config
    run_time_ms = sum(_measure_kept_run_time_ms(state, item) for item in chain)
    has_nodes = all(_has_suitable_nodes(state, item) for item in chain)
    has_replaced_job = any(list_jobs_that_may_return(state, item) for item in chain)

    if not all(is_available(state, digest) for digest in missing_files):
        if run_time_ms and find_reason_training_must_wait(state, key):
            return True
        # The autoscaler rents no machine for an item whose inputs are unavailable.
        return has_replaced_job and not has_nodes and not state.autoscaling.enabled

    if not _has_inputs_for_new_chain(state, chain) or (has_replaced_job and not has_nodes):
        return True
    if run_time_ms > state.timing.dead_after_ms or _count_cancelled_chains(state, key) >= MAX_EARLY_CANCELLATIONS:
        return True
    return run_time_ms > 0 and all(_has_alive_holder(state, digest) for digest in missing_files)


def _has_alive_holder(state: State, digest: str) -> bool:
    nodes = filter(None, map(state.peers.get, _get_holders(state, digest)))
    return any(node.status is PeerStatus.ALIVE for node in nodes)


def _measure_kept_run_time_ms(state: State, item: Work) -> int:
    """Return the run time that an item's result, its best checkpoint or its most advanced job contains."""
    run_times_ms = [record.run_ms for record in item.checkpoints or ()]
    for job in (state.jobs.get(item.job), *list_jobs_that_may_return(state, item)):
        if job is not None and job.started_at_ms:
            own_time_ms = (job.finished_at_ms or state.now_ms) - job.started_at_ms
            run_times_ms.append(own_time_ms + (job.resumed.run_ms if job.resumed else 0))
    return max(run_times_ms, default=0)


def _has_suitable_nodes(state: State, item: Work) -> bool:
    """Return whether reliable nodes could run an item if they were idle."""
    judge = NodeJudge()
    standings = (judge.judge_node(state, name, item).standing for name in state.peers)
    return sum(standing is not Standing.BARRED for standing in standings) >= state.resource_needs(item.spec).nodes


def _has_inputs_for_new_chain(state: State, chain: list[Work]) -> bool:
    key = chain[0].spec.config
    head = find_head(state, key)
    if head is None:
        return False
    # The head skips the model of a node that has just left. Training must not fall back while that node restarts.
    models = [item.spec.model for item in chain if item.spec.work_type == "training" and item.status in OPEN_WORK]
    if not all(is_readable_now(state, digest) for digest in (head.model, head.state, *models) if digest):
        return False
    return bool(select_training_window(state, key, 1, only_available=True))


def _count_cancelled_chains(state: State, key: str) -> int:
    items, _ = list_numbered_items_and_next_names(state, build_training_series(state, key))
    return sum(was_chain_cancelled_for_lost_input(state, item) for item in items)
