"""Decides when a work item that has waited for a long time overtakes more urgent items."""

from __future__ import annotations

from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.scheduler.critical_path import is_urgent_work_about_to_be_queued
from statemachine.schema.work import Work
from statemachine.state import State

#: A work item that has waited for `STARVATION_THRESHOLD_MS` moves to the head of its queue in about one of every
#: `AGING_PERIOD` passes.
STARVATION_THRESHOLD_MS, AGING_PERIOD = 1_800_000, 5


def is_aging_pass(state: State) -> bool:
    # The fencing token increases with every job. Hashing it ensures that no queue always or never hits an aging pass.
    return derive_seed_from_id(str(state.cluster.fence)) % AGING_PERIOD == 0


def is_queue_starving(state: State, item: Work) -> bool:
    """Return whether an item has waited too long in a queue without a job, and may therefore overtake other queues.

    Fair shares guarantee no turn: if training and gating take most of the time, self-play never exceeds its share.
    """
    if state.now_ms - item.ready_at_ms < STARVATION_THRESHOLD_MS:
        return False
    if state.index.count_live_jobs(item.spec.work_type, item.spec.config):
        return False
    return not is_urgent_work_about_to_be_queued(state)
