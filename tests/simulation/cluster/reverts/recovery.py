"""Reverts of the rules that replace the work of an unreliable node."""

from __future__ import annotations

from statemachine.jobs.retries import apply_retry_policy
from statemachine.jobs.returns import give_up_jobs_of_node
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.txn import Txn
from tests.simulation.cluster.directed import late_jobs, long_outages, lost_machines, restores, returns
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert

_CONTROLLER = f"{CONTROLLERS}.health.replacement"
_ELIGIBILITY = "statemachine.work.eligibility"
_TRANSITIONS = "statemachine.jobs.replacements"


def _reopen_item_for_job(txn: Txn, job: Job) -> bool:
    txn.jobs.change(job.job, replaced=False)
    txn.work.change(job.work, status=WorkStatus.RUNNING, job=job.job)
    return True


def _retry_item_of_any_job(txn: Txn, job: Job, error_class: str, reason: str) -> str:
    return apply_retry_policy(txn, job, error_class, reason, was_stop_requested=False)


REVERTS = {
    "ages-omit-outages": Revert(
        Rule.AGES,
        restores.restore_after_outages,
        {"statemachine.cluster.clock_gaps._append_gap": lambda gaps, new_gap: gaps},
    ),
    "training-waits-for-lease": Revert(
        Rule.RECOVERY,
        lost_machines.lose_trainer_after_checkpoint,
        {f"{_CONTROLLER}._needs_replacement": lambda state, job: False},
    ),
    "unstarted-job-waits-for-lease": Revert(
        Rule.RECOVERY,
        lost_machines.lose_node_before_job_of_user_starts,
        {f"{_CONTROLLER}.is_revocable": lambda job: False},
    ),
    "selfplay-waits-for-lease": Revert(
        Rule.RECOVERY,
        lost_machines.lose_node_with_all_selfplay,
        {f"{CONTROLLERS}.training.selfplay.is_node_reliable": lambda peer: True},
    ),
    "replacement-waits-for-selfplay": Revert(
        Rule.RECOVERY,
        lost_machines.lose_trainer_beside_long_selfplay,
        {
            f"ringrift_cluster.scheduler.{module}.is_interrupted": lambda item: False
            for module in ("interrupted_work", "long_training", "preemption", "training_placement")
        },
    ),
    "training-waits-for-lost-games": Revert(
        Rule.RECOVERY,
        lost_machines.lose_games_of_queued_training,
        {f"{CONTROLLERS}.training.lost_inputs._is_worth_waiting": lambda *_: True},
    ),
    "lost-games-cause-retry-delay": Revert(
        Rule.RECOVERY,
        lost_machines.lose_games_of_queued_training,
        {f"{CONTROLLERS}.work_items.was_chain_cancelled_for_lost_input": lambda state, item: False},
    ),
    "late-model-counts-too": Revert(
        Rule.REPLACEMENTS,
        returns.return_after_training_completes,
        {f"{_TRANSITIONS}.reinstate_job": _reopen_item_for_job},
        other_rules=(Rule.TRAINING, Rule.FILES, Rule.RESULTS),
    ),
    "late-match-counts-too": Revert(
        Rule.REPLACEMENTS, returns.return_after_match_completes, {f"{_TRANSITIONS}.reinstate_job": _reopen_item_for_job}
    ),
    "first-result-is-discarded": Revert(
        Rule.REPLACEMENTS,
        returns.return_before_training_completes,
        {f"{_TRANSITIONS}.reinstate_job": lambda txn, job: False},
    ),
    "disconnection-costs-progress": Revert(
        Rule.REPLACEMENTS,
        returns.disconnect_trainer_for_two_minutes,
        {f"{_CONTROLLER}._is_further_along": lambda *_: False},
    ),
    "both-jobs-keep-running": Revert(
        Rule.REPLACEMENTS,
        returns.disconnect_trainer_for_two_minutes,
        {f"{_CONTROLLER}._plan_returns": lambda state: ()},
    ),
    "returned-job-gets-replacement": Revert(
        Rule.REPLACEMENTS,
        returns.return_before_replacement_is_placed,
        {f"{_ELIGIBILITY}.list_competing_jobs": lambda state, item: []},
    ),
    "late-job-gets-second-replacement": Revert(
        Rule.REPLACEMENTS,
        late_jobs.fail_replacement_of_late_job,
        {f"{module}.awaits_replacement": lambda state, item, job: True for module in (_CONTROLLER, _ELIGIBILITY)},
    ),
    "replacement-costs-attempt": Revert(
        Rule.REPLACEMENTS,
        returns.let_trainer_flap,
        {f"{_TRANSITIONS}.count_ended_attempts": lambda item: item.attempts},
    ),
    "replaced-job-fails-item": Revert(
        Rule.REPLACEMENTS,
        returns.fail_replaced_job,
        {"statemachine.jobs.retries.requeue_or_fail_item": _retry_item_of_any_job},
    ),
    "item-of-user-is-replaced": Revert(
        Rule.REPLACEMENTS,
        returns.disconnect_job_of_user,
        {f"{module}.may_run_twice": lambda item: True for module in (_CONTROLLER, _TRANSITIONS)},
    ),
    "started-job-is-revoked": Revert(
        Rule.REPLACEMENTS,
        returns.disconnect_job_of_user,
        {"statemachine.jobs.lifecycle._extend_start_lease_to_full_duration": lambda txn, job: None},
    ),
    "lease-stops-every-job": Revert(
        Rule.STOPS,
        long_outages.run_command_through_outage,
        {"statemachine.work.assignment.may_outlast_lease": lambda state, item, needs: False},
    ),
    "lease-stops-sweep": Revert(
        Rule.STOPS, long_outages.run_sweep_through_outage, {"statemachine.work.overlaps.CONTINUING_USER_JOBS": NEVER}
    ),
    "outage-cancels-dependents": Revert(
        Rule.REPLACEMENTS,
        long_outages.run_command_through_outage,
        {"statemachine.work.queue.is_result_awaited": lambda state, item: False},
    ),
    "machine-with-command-is-idle": Revert(
        Rule.STOPS,
        long_outages.run_command_on_silent_rented_machine,
        {"ringrift_cluster.extensions.autoscaler.policy.has_job_worth_awaiting": lambda state, name: False},
    ),
    "reboot-discards-result": Revert(
        Rule.REPLACEMENTS,
        long_outages.reboot_with_finished_command,
        {
            "statemachine.nodes.membership._give_up_jobs": lambda txn, peer, reason, _=(): give_up_jobs_of_node(
                txn, peer, reason
            )
        },
    ),
    "unique-job-outlasts-lease": Revert(
        Rule.REPLACEMENTS,
        returns.disconnect_unique_job_of_user,
        {"statemachine.work.assignment.may_outlast_lease": lambda state, item, needs: True},
    ),
    "late-result-is-discarded": Revert(
        Rule.REPLACEMENTS,
        long_outages.finish_selfplay_during_outage,
        {"statemachine.jobs.returns.may_job_return": lambda txn, job: False},
    ),
    "project-overlaps-without-consent": Revert(
        Rule.REPLACEMENTS,
        returns.disconnect_trainer_of_existing_project,
        {f"{_CONTROLLER}.is_replacement_enabled": lambda state, item: True},
    ),
}
