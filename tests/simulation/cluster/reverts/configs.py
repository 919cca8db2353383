"""Reverts of the fixes for the progress, alerts, pauses and deletion of configs."""

from __future__ import annotations

from ringrift_cluster.controllers.obstacles import NO_FIRST_MODEL
from ringrift_cluster.controllers.training import lost_inputs
from statemachine.conditions import Condition, Wait
from statemachine.state import State
from tests.simulation.cluster.directed import (
    configs,
    jobs,
    nodes,
    restores,
    stops,
    training,
)
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert

_sample_unreadable_files = lost_inputs._sample_unreadable_files


def _stop_with_disabled_controller(state: State, name: str) -> Condition | None:
    return None if state.controller(name).enabled else Condition(Wait.PERSON, f"{name} is disabled")


REVERTS = {
    "recovered-state-expires": Revert(
        Rule.PROGRESS,
        restores.recover_superseded_state,
        {"statemachine.artifacts.old_files.MIN_RECOVERED_LIFETIME_MS": 0},
    ),
    "stuck-node-is-chosen": Revert(
        Rule.STALLS,
        nodes.train_beside_hanging_node,
        {
            "statemachine.jobs.start_failures.START_FAILURE_RECORDS": NEVER,
            "ringrift_cluster.scheduler.node_objections.find_nodes_where_item_failed": lambda *_: set(),
        },
    ),
    "obsolete-retry-blocks-training": Revert(
        Rule.RECOVERY,
        training.retry_training_without_its_input,
        {
            "statemachine.work.eligibility.OBSOLETE_ITEM_CHECKS": NEVER,
            "statemachine.work.manual_retries.OBSOLETE_ITEM_CHECKS": NEVER,
            f"{CONTROLLERS}.training.train._cancel_training_if_outdated": lambda state, training: [],
            f"{CONTROLLERS}.training.lost_inputs._sample_unreadable_files": (
                lambda state, digests: _sample_unreadable_files(state, filter(state.artifacts.__contains__, digests))
            ),
        },
    ),
    "desktop-blocks-training": Revert(
        Rule.RECOVERY,
        jobs.train_on_gpu_with_desktop,
        {"statemachine.work.eligibility.is_taken_by_other_programs": lambda gpu, sharing, limits: gpu.foreign_bytes},
    ),
    "new-config-reuses-item-ids": Revert(
        Rule.DELETION, configs.delete_and_recreate_config, {f"{CONTROLLERS}.work_items.NUMBERS_PER_DELETION": 0}
    ),
    "late-item-revives-config": Revert(
        Rule.DELETION,
        configs.delete_and_recreate_config,
        {"statemachine.cluster.tombstones.refuse_item_of_deleted_config": lambda *arguments: None},
    ),
    "deletion-takes-shared-file": Revert(
        Rule.DELETION,
        configs.delete_and_recreate_config,
        {"statemachine.artifacts.needs.collect_files_needed_outside_configs": lambda *arguments: set()},
    ),
    "alert-outlives-failure": Revert(
        Rule.ALERTS, jobs.break_and_repair_stage, {"statemachine.work.failures.CLEARED_FAILURES": NEVER}
    ),
    "pause-starts-queued-items": Revert(
        Rule.PAUSES,
        configs.pause_with_queued_items,
        {"statemachine.work.eligibility.is_pipeline_item": lambda work: False},
    ),
    "resume-keeps-reached-limit": Revert(
        Rule.PAUSES,
        configs.resume_after_limit,
        {"statemachine.work.config_controls._list_unreached_limits": lambda txn, control: control.limits},
    ),
    "announcement-ignores-obstacle": Revert(
        Rule.ANNOUNCEMENTS,
        stops.train_beside_idle_node,
        {"ringrift_cluster.diagnostics.pipeline.plan_training": lambda *_: []},
    ),
    "announced-match-is-not-queued": Revert(
        Rule.ANNOUNCEMENTS,
        stops.train_beside_idle_node,
        {"ringrift_cluster.diagnostics.pipeline.plan_gating": lambda *_: []},
    ),
    "announced-item-has-taken-id": Revert(
        Rule.ANNOUNCEMENTS,
        stops.promote_manually,
        {f"{CONTROLLERS}.training.train._choose_next_training_item_id": lambda state, key: f"train-{key}"},
    ),
    "status-invents-obstacle": Revert(
        Rule.ANNOUNCEMENTS,
        stops.train_beside_idle_node,
        {"ringrift_cluster.diagnostics.pipeline.plan_training": lambda *_: NO_FIRST_MODEL},
    ),
    "config-stops-silently": Revert(
        Rule.STALLS,
        stops.disable_selfplay_controller,
        {"ringrift_cluster.monitoring.alerts.late_work.find_stall": lambda *_: None},
    ),
    "long-job-counts-as-stall": Revert(
        Rule.STALLS,
        stops.train_beside_idle_node,
        {"ringrift_cluster.monitoring.alerts.progress._find_job_progress": lambda state, job: (job.granted_at_ms, "")},
    ),
    "manual-promotions-stop-training": Revert(
        Rule.RECOVERY,
        stops.promote_manually,
        {f"{CONTROLLERS}.training.promotion.find_disabled_controller": _stop_with_disabled_controller},
    ),
}
