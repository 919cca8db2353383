"""Patches that each revert one fix, to show that the simulation detects the fault. The product has no such switches."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple
from unittest.mock import patch

from msgspec.structs import replace

from executors.agent.artifacts import copy_queue
from executors.results.killed_shims import MemorySample
from ringrift_cluster.cli.commands import orphan_survey
from ringrift_cluster.controllers import work_items
from ringrift_cluster.controllers.evaluation import match_plans
from ringrift_cluster.controllers.manager import Policy
from ringrift_cluster.controllers.obstacles import NO_FIRST_MODEL
from ringrift_cluster.controllers.training.manual_promotions import list_withheld_candidates
from statemachine.artifacts import replication, training_needs
from statemachine.artifacts.durability import Durability
from statemachine.artifacts.second_copies import SecondCopies
from statemachine.champions.periods import record_champion
from statemachine.commands import Command
from statemachine.commands.orphans import Origin
from statemachine.commands.plans import EndPlan
from statemachine.jobs.checkpoint_fallback import Judgement
from statemachine.models.training_line import _add_steps, get_training_lines
from statemachine.schema.artifacts import Artifact
from statemachine.schema.champions import PeriodCause
from statemachine.schema.training_lines import Line
from statemachine.state import State
from statemachine.txn import Txn
from tests.simulation.cluster.directed import (
    configs,
    copies,
    files,
    jobs,
    lines,
    matches,
    networks,
    nodes,
    pacing,
    restores,
    stops,
    training,
    transfers,
)
from tests.simulation.cluster.directed.runner import DirectedScenario
from tests.simulation.cluster.findings import Rule
from tests.support.extensions import ALL_POLICIES

#: A feature level that no cluster reaches, which turns off a rule of the state machine.
NEVER = 1_000
_CONTROLLERS = "ringrift_cluster.controllers"
_build_orphan_provenance = orphan_survey._build_orphan_provenance
_is_any_artifact_lost = work_items._is_any_artifact_lost
_iter_states_to_retain = training_needs._iter_states_to_retain
_KILLED_SHIMS = "executors.results.killed_shims"
_LINE = "statemachine.models.training_line"
_WITHOUT_PROGRESS_REPORTS = {"executors.agent.artifacts.awaited_files.INPUT_WAITS": NEVER}
#: The rules of feature level 5, which infer the line of training from sequence numbers.
_INFERRED_LINES = {
    f"{_LINE}.TRAINING_LINES": NEVER,
    f"{_CONTROLLERS}.training.train.TRAINING_LINES": NEVER,
    f"{_CONTROLLERS}.training.validation.TRAINING_LINES": NEVER,
}


class Revert(NamedTuple):
    #: The assertion that must fail without the fix.
    rule: Rule
    #: The actions that violate the assertion without the fix, and no assertion with it.
    scenario: DirectedScenario
    #: The replacement for each product attribute, by its full name.
    patches: Mapping[str, object]
    #: The assertions that detect the same fault in the same step.
    other_rules: tuple[Rule, ...] = ()


def _blame_no_job(samples: tuple[MemorySample, ...], fullest: MemorySample) -> None:
    return None


def _blame_smallest_job(samples: tuple[MemorySample, ...], fullest: MemorySample) -> MemorySample:
    return min(samples, key=lambda sample: sample.job_bytes)


def _has_reachable_copy(state: State, digest: str) -> bool:
    return work_items.is_available(state, digest)


def _iter_reachable_states(state: State, durability: Durability, line: Line, newest_count: int) -> Iterator[str]:
    reachable_steps = tuple(step for step in line if work_items.is_available(state, step.state))
    return _iter_states_to_retain(state, durability, reachable_steps, newest_count)


def _add_steps_without_input_state(txn: Txn, key: str, models: list[str], state_digest: str) -> None:
    is_input = any(step.state == state_digest for step in get_training_lines(txn.state, key)[0])
    _add_steps(txn, key, models, "" if is_input else state_digest)


def _build_origin_of_import(file: Artifact, *arguments: Any) -> Origin:
    origin = _build_orphan_provenance(file, *arguments)
    return replace(origin, job="") if file.kind == "games" else origin


def _advance_plans_of_existing_configs(state: State) -> list[Command]:
    def has_no_config(command: Command) -> bool:
        return isinstance(command, EndPlan) and state.config(state.plans[command.plan].spec.config) is None

    return [command for command in match_plans.advance_match_plans(state) if not has_no_config(command)]


def _replace_plan_controller() -> dict[str, tuple[Policy, float]]:
    return {
        name: (_advance_plans_of_existing_configs if policy is match_plans.advance_match_plans else policy, interval_s)
        for name, (policy, interval_s) in ALL_POLICIES.items()
    }


def _record_only_promotions(txn: Txn, config: str, digest: str, cause: PeriodCause, reason: str = "") -> None:
    if cause is not PeriodCause.ROLLBACK:
        record_champion(txn, config, digest, cause, reason)


def _build_item_without_retries(*arguments: Any, **options: Any) -> Command:
    return replace(work_items.build_stage_item(*arguments, **options), max_attempts=1)


def _count_planned_copies(state: State, durability: Durability, stores: set[str], row: Artifact) -> int:
    plan = replication.plan_copies_of_files(state, [row.digest])
    return sum(copy.target in durability.storage for copy in plan.copies)


def _is_node_dead_or_removed(state: State, node: str) -> bool:
    return node not in state.peers or state.peers[node].status == "dead"


class _DurabilityWithoutDrainedNodes(Durability):
    def __init__(self, state: State) -> None:
        super().__init__(state)
        self.drained_nodes = []


class _SecondCopiesWithoutProtection(SecondCopies):
    def must_keep_copy(self, row: Artifact, node: str) -> bool:
        return False


REVERTS = {
    "command-runs-twice": Revert(
        Rule.RETRIES, jobs.stop_running_command, {"statemachine.jobs.retries._has_command_ended": lambda *_: False}
    ),
    "commands-starve-training": Revert(
        Rule.PACING, jobs.train_during_batch_of_commands, {"statemachine.work.command_runs.COMMAND_BATCHES": NEVER}
    ),
    "outage-restarts-training": Revert(
        Rule.TRAINING,
        training.switch_off_holder_of_newest_state,
        {f"{_LINE}._has_copy": _has_reachable_copy},
    ),
    "promoted-branch-is-not-trained": Revert(Rule.TRAINING, lines.promote_branch_during_training, _INFERRED_LINES),
    "manual-item-restarts-training": Revert(Rule.TRAINING, lines.add_training_item_by_hand, _INFERRED_LINES),
    "rollback-keeps-branch-state": Revert(
        Rule.TRAINING, lines.roll_back_branch_after_training, {f"{_LINE}.undo_branch_promotion": lambda *_: None}
    ),
    "promotion-deletes-state": Revert(
        Rule.FILES,
        lines.roll_back_branch_after_training,
        {
            "statemachine.artifacts.training_needs.get_training_lines": lambda *arguments: get_training_lines(
                *arguments
            )[:1]
        },
    ),
    "stopped-job-restarts-training": Revert(
        Rule.TRAINING,
        training.stop_training_half_way,
        {f"{_LINE}._add_steps": _add_steps_without_input_state},
    ),
    "restore-restarts-training": Revert(
        Rule.TRAINING,
        restores.restore_backup_without_newest_state,
        {
            "statemachine.models.training_states.explain_if_newer_states_may_exist": lambda state, key: None,
            f"{_CONTROLLERS}.training.train.explain_if_newer_states_may_exist": lambda state, key: None,
            "ringrift_cluster.cli.commands.orphan_survey._build_orphan_provenance": lambda *arguments: Origin(),
        },
    ),
    "removed-node-restarts-training": Revert(
        Rule.TRAINING,
        training.switch_off_holder_of_newest_state,
        {"statemachine.nodes.membership.DEAD_NODE_RETENTION": NEVER},
    ),
    "recovered-state-expires": Revert(
        Rule.PROGRESS,
        restores.recover_superseded_state,
        {f"{_CONTROLLERS}.garbage_collection.MIN_RECOVERED_LIFETIME_MS": 0},
    ),
    "outage-deletes-state": Revert(
        Rule.FILES,
        training.switch_off_holder_of_newest_state,
        {
            "statemachine.artifacts.training_needs._iter_states_to_retain": _iter_reachable_states,
            "statemachine.artifacts.training_needs.find_model_to_continue_training": lambda *_: None,
        },
    ),
    "states-without-copies-supersede": Revert(
        Rule.FILES,
        training.train_while_storage_is_off,
        {"statemachine.artifacts.training_needs.count_copies": lambda row, holders: 1},
    ),
    "refusal-reorders-rows": Revert(
        Rule.REPLICAS,
        files.take_snapshot_after_refused_removal,
        {
            "statemachine.txn.Txn._mirror_rollback_in_snapshot_tables": lambda txn: None,
            "statemachine.nodes.membership.SORTED_HOLDER_REMOVAL": NEVER,
        },
    ),
    "offer-is-trusted": Revert(
        Rule.SPENDING,
        nodes.rent_machines_with_too_little_memory,
        {"ringrift_cluster.extensions.autoscaler.reconcile.assess_machines": lambda *arguments: {}},
    ),
    "failed-pilot-stays": Revert(
        Rule.SPENDING,
        nodes.submit_pilot_that_fails,
        {"ringrift_cluster.extensions.autoscaler.costs.BLOCKED_PILOTS": NEVER},
    ),
    "restore-forgets-machines": Revert(
        Rule.SPENDING,
        restores.restore_backup_without_rented_machine,
        {
            f"ringrift_cluster.extensions.autoscaler.{module}.machine_name_prefixes_before_restore": (
                lambda state, cluster_id: ()
            )
            for module in ("reconcile", "costs")
        },
    ),
    "stuck-node-is-chosen": Revert(
        Rule.STALLS,
        nodes.train_beside_hanging_node,
        {"statemachine.jobs.start_failures.START_FAILURE_RECORDS": NEVER},
    ),
    "unregistered-token-stays": Revert(
        Rule.LEFTOVERS,
        nodes.lose_pods_before_they_register,
        {
            "statemachine.cluster.tokens.REGISTRATION_DEADLINES": NEVER,
            "statemachine.upgrades.REGISTRATION_DEADLINES": NEVER,
        },
    ),
    "reclaimed-token-stays": Revert(
        Rule.LEFTOVERS,
        nodes.reclaim_rented_machine,
        {"ringrift_cluster.extensions.autoscaler.reconcile._find_vanished_nodes": lambda *arguments: set()},
    ),
    "obsolete-retry-blocks-training": Revert(
        Rule.PROGRESS,
        training.retry_training_without_its_input,
        {
            "statemachine.work.eligibility.OBSOLETE_ITEM_CHECKS": NEVER,
            "statemachine.work.manual_retries.OBSOLETE_ITEM_CHECKS": NEVER,
            f"{_CONTROLLERS}.training.train._cancel_training_if_outdated": lambda state, training: [],
            f"{_CONTROLLERS}.work_items._is_any_artifact_lost": (
                lambda state, digests: _is_any_artifact_lost(state, filter(state.artifacts.__contains__, digests))
            ),
        },
    ),
    "test-outlives-branch": Revert(
        Rule.LEFTOVERS,
        matches.end_branch_during_test,
        {"tests.simulation.cluster.cluster.ALL_POLICIES": _replace_plan_controller()},
    ),
    "import-deletes-recovered-games": Revert(
        Rule.FILES,
        restores.import_games_after_restore,
        {
            "ringrift_cluster.cli.commands.orphan_survey._build_orphan_provenance": _build_origin_of_import,
        },
    ),
    "eviction-trusts-ephemeral-copy": Revert(
        Rule.FILES,
        files.exceed_quota_of_last_durable_holder,
        {"statemachine.artifacts.registry.RELEASE_REQUIRES_REMAINING_COPY": NEVER},
    ),
    "torn-checkpoint-fails-item": Revert(
        Rule.CHECKPOINTS,
        training.tear_checkpoint,
        {"statemachine.jobs.checkpoint_fallback.judge_program_failure": lambda *arguments: Judgement()},
    ),
    "torn-checkpoint-displaces-complete": Revert(
        Rule.CHECKPOINTS,
        training.tear_checkpoint,
        {"statemachine.artifacts.checkpoint_needs.CHECKPOINT_FALLBACK": NEVER},
    ),
    "cancelled-job-loses-checkpoint": Revert(
        Rule.CHECKPOINTS,
        training.cancel_training_after_checkpoint,
        {"statemachine.jobs.checkpoint_reports.CHECKPOINTS_AFTER_CANCELLATION": NEVER},
    ),
    "test-follows-selected-code": Revert(
        Rule.CONDITIONS,
        matches.update_code_during_test,
        {f"{_CONTROLLERS}.evaluation.pairings.apply_conditions_of_test": lambda state, config, test_name: config},
    ),
    "bad-node-decides-test": Revert(
        Rule.VERDICTS,
        matches.play_beside_biased_node,
        {f"{_CONTROLLERS}.evaluation.verdict_checks.NODE_REVIEWS": NEVER},
    ),
    "bad-node-fails-test": Revert(
        Rule.VERDICTS,
        matches.play_beside_node_that_cannot_start_player,
        {
            f"{_CONTROLLERS}.evaluation.failed_evaluations._may_other_nodes_succeed": lambda *arguments: False,
            f"{_CONTROLLERS}.evaluation.pairings.build_stage_item": _build_item_without_retries,
        },
    ),
    "item-returns-to-small-shared-memory": Revert(
        Rule.RETRIES, jobs.exhaust_shared_memory, {"statemachine.work.shared_memory.SHARED_MEMORY_FAILURES": NEVER}
    ),
    "job-kills-its-node-for-free": Revert(
        Rule.RETRIES, jobs.kill_node_beside_another_job, {f"{_KILLED_SHIMS}._find_likely_culprit": _blame_no_job}
    ),
    "bystander-is-blamed-for-memory": Revert(
        Rule.RETRIES, jobs.kill_node_beside_another_job, {f"{_KILLED_SHIMS}._find_likely_culprit": _blame_smallest_job}
    ),
    "gang-kills-its-node-for-free": Revert(
        Rule.RETRIES, jobs.kill_node_of_gang_member, {"statemachine.jobs.gangs.KILLED_SHIMS": NEVER}
    ),
    "voided-verdict-stays": Revert(
        Rule.VERDICTS,
        matches.void_games_of_finished_test,
        {"statemachine.evaluation.withdrawals.VERDICT_WITHDRAWAL": NEVER},
    ),
    "exclusive-gpu-is-shared": Revert(
        Rule.REQUIREMENTS,
        jobs.submit_small_items_to_exclusive_gpu,
        {"statemachine.nodes.membership.GPU_SHARING_REPORTS": NEVER},
    ),
    "desktop-blocks-training": Revert(
        Rule.PROGRESS,
        jobs.train_on_gpu_with_desktop,
        {"statemachine.work.eligibility.is_taken_by_other_programs": lambda gpu, sharing, limits: gpu.foreign_bytes},
    ),
    "item-keeps-outdated-needs": Revert(
        Rule.REQUIREMENTS,
        jobs.correct_mistyped_needs,
        {"statemachine.cluster.stage_needs.ITEMS_FOLLOW_STAGE_NEEDS": NEVER},
    ),
    "new-config-reuses-item-ids": Revert(
        Rule.DELETION, configs.delete_and_recreate_config, {f"{_CONTROLLERS}.work_items.NUMBERS_PER_DELETION": 0}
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
    "rollback-leaves-no-period": Revert(
        Rule.HISTORY,
        configs.roll_back_champion,
        {"statemachine.models.registry.record_champion": _record_only_promotions},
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
    "growth-without-stall": Revert(
        Rule.GROWTH,
        networks.stall_until_growth_starts,
        {f"{_CONTROLLERS}.experiments.growth_rules._explain_missing_stall": lambda *_: ""},
    ),
    "growth-without-backoff": Revert(
        Rule.GROWTH,
        networks.cancel_growth_attempt,
        {f"{_CONTROLLERS}.experiments.growth_rules._explain_backoff": lambda *_: ""},
    ),
    "rollback-keeps-larger-network": Revert(
        Rule.GROWTH,
        networks.roll_back_switch_during_training,
        {f"{_LINE}.reject_candidate": lambda *_: None, f"{_CONTROLLERS}.training.train.TRAINING_LINES": NEVER},
        other_rules=(Rule.TRAINING,),
    ),
    "equal-time-games-are-rated": Revert(
        Rule.GROWTH,
        networks.switch_to_larger_network,
        {"statemachine.evaluation.elo.is_equal_time_pairing": lambda *_: False},
    ),
    "new-machines-stay-idle": Revert(
        Rule.PACING, pacing.add_machines, {f"{_CONTROLLERS}.training.selfplay.fills_cluster": lambda state, key: False}
    ),
    "collapsed-model-keeps-playing": Revert(
        Rule.PACING,
        pacing.collapse_training,
        {
            f"{_CONTROLLERS}.training.selfplay_model.is_selfplay_limited_to_champion": lambda *_: False,
            f"{_CONTROLLERS}.training.selfplay_model.has_collapsed": lambda *_: False,
        },
    ),
    "collapsed-games-are-trained-on": Revert(
        Rule.PACING, pacing.collapse_training, {"statemachine.work.window.is_from_collapsed_model": lambda *_: False}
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
        {f"{_CONTROLLERS}.training.train._choose_next_training_item_id": lambda state, key: f"train-{key}"},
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
    "gate-ignores-manual-promotions": Revert(
        Rule.PROMOTIONS,
        stops.promote_manually,
        {f"{_CONTROLLERS}.training.promotion.are_promotions_manual": lambda state: False},
    ),
    "passed-candidate-is-skipped": Revert(
        Rule.PROMOTIONS,
        stops.promote_manually,
        {
            f"{_CONTROLLERS}.training.promotion.list_overtaken_candidates": (
                lambda state, key, *_: list_withheld_candidates(state, key)
            )
        },
    ),
    "manual-promotions-stop-training": Revert(
        Rule.PROGRESS, stops.promote_manually, {f"{_CONTROLLERS}.obstacles.MANUAL_PROMOTIONS": NEVER}
    ),
    "promotion-deletes-games": Revert(
        Rule.FILES,
        files.promote_branch_with_smaller_window,
        {"statemachine.artifacts.game_needs._collect_games_needed_for_rollback": lambda state, game: set()},
    ),
    "slow-download-stops-job": Revert(
        Rule.TRANSFERS, transfers.read_file_over_slow_download, _WITHOUT_PROGRESS_REPORTS
    ),
    "slow-upload-fails-job": Revert(Rule.TRANSFERS, transfers.read_file_over_slow_upload, _WITHOUT_PROGRESS_REPORTS),
    "awaited-file-queues-behind-others": Revert(
        Rule.TRANSFERS,
        transfers.read_file_behind_other_uploads,
        {"executors.agent.artifacts.copy_queue.CopyQueue._choose_lane": lambda *_: copy_queue._Lane.LARGE},
    ),
    "reader-is-blamed-for-holder": Revert(
        Rule.TRANSFERS, transfers.cut_off_holder_during_upload, {"statemachine.jobs.input_waits.INPUT_WAITS": NEVER}
    ),
    "reader-is-blamed-for-missing-code": Revert(
        Rule.TRANSFERS,
        transfers.switch_off_holder_of_code,
        {"statemachine.jobs.input_waits.may_lack_code_because_of_another_node": lambda txn, job: False},
    ),
    "status-counts-planned-copies": Revert(
        Rule.COPIES,
        transfers.train_with_full_storage_node,
        {"statemachine.artifacts.shortfall._count_copies_to_make": _count_planned_copies},
    ),
    "missing-copies-raise-no-alert": Revert(
        Rule.COPIES,
        transfers.train_with_full_storage_node,
        {"ringrift_cluster.monitoring.alerts.copies._find_under_replicated_model_alerts": lambda state: ()},
    ),
    "full-storage-strands-files": Revert(
        Rule.COPIES,
        transfers.train_with_full_storage_node,
        {"statemachine.artifacts.replication._choose_voter_for_stranded_file": lambda *_: []},
    ),
    "plan-ignores-free-space": Revert(
        Rule.COPIES,
        transfers.write_files_that_fit_only_one_storage_node,
        {"statemachine.artifacts.replication.compute_free_storage_bytes": lambda state, peer: 2**62},
    ),
    "outage-counts-as-consent": Revert(
        Rule.FILES,
        transfers.cut_off_rented_machine_with_last_copy,
        {"ringrift_cluster.extensions.autoscaler.instances._is_node_given_up_as_lost": _is_node_dead_or_removed},
    ),
    "job-completes-with-one-copy": Revert(
        Rule.RESULTS,
        copies.lose_trainer_after_its_result,
        {"statemachine.artifacts.result_copies.OUTPUT_UPLOADS": NEVER},
    ),
    "receiver-deletes-uploaded-model": Revert(
        Rule.RESULTS,
        copies.lose_trainer_after_its_result,
        {"tests.simulation.cluster.storage._find_outputs_sent_to": lambda peer, state: (set(), set())},
    ),
    "job-waits-for-full-disks": Revert(
        Rule.RESULTS,
        copies.train_while_other_disks_are_full,
        {"executors.agent.artifacts.output_uploads.PERMANENT_WAIT_S": float("inf")},
    ),
    "champion-has-no-copy": Revert(
        Rule.RESULTS,
        copies.roll_back_to_model_on_dead_node,
        {"statemachine.work.availability.REACHABLE_CHAMPIONS": NEVER},
    ),
    "follower-gets-no-second-copy": Revert(
        Rule.COPIES,
        copies.exceed_quota_of_follower_with_second_copy,
        {"statemachine.artifacts.second_copies.SECOND_COPIES_ON_FOLLOWERS": NEVER},
    ),
    "follower-evicts-second-copy": Revert(
        Rule.COPIES,
        copies.exceed_quota_of_follower_with_second_copy,
        {"statemachine.artifacts.registry.SecondCopies": _SecondCopiesWithoutProtection},
    ),
    "single-machine-raises-no-alert": Revert(
        Rule.COPIES,
        copies.fill_disk_of_only_follower,
        {"ringrift_cluster.monitoring.alerts.copies._find_single_machine_alerts": lambda *_: ()},
    ),
    "games-get-no-spare-copy": Revert(
        Rule.COPIES, copies.fill_storage_nodes_with_spare_games, {"statemachine.cluster.control.SPARE_GAMES": NEVER}
    ),
    "drained-voter-fails-jobs": Revert(
        Rule.RESULTS,
        copies.play_on_pod_while_voter_is_drained,
        {"statemachine.artifacts.last_copies.Durability": _DurabilityWithoutDrainedNodes},
    ),
    "drained-voter-strands-files": Revert(
        Rule.COPIES,
        copies.scale_down_while_permanent_nodes_are_drained,
        {"statemachine.artifacts.replication.Durability": _DurabilityWithoutDrainedNodes},
    ),
}


@contextmanager
def revert_fix(name: str | None) -> Iterator[None]:
    """Revert the fix with this name, or none, for the duration of the context."""
    with ExitStack() as stack:
        for target, replacement in (REVERTS[name].patches if name else {}).items():
            stack.enter_context(patch(target, replacement))
        yield
