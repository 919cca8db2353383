"""Reverts of the fixes that keep a run improving: collapses, trends, the lead of self-play and automatic sizes."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import mean

from ringrift_cluster.controllers.training.selfplay_limits import count_games_waiting_for_training
from ringrift_cluster.controllers.training.train import find_unfinished_training_item
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition
from ringrift_cluster.scheduler.fair_share import ShareTracker
from ringrift_cluster.scheduler.surplus import Surplus
from statemachine.accounting.durations import estimate_duration
from statemachine.accounting.job_sizes import count_regular_job_games
from statemachine.jobs.timings import MAX_TRAINING_START_MS
from statemachine.replica import ReplicaError
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.window_size import compute_window_size_in_games
from tests.simulation.cluster.directed import budgets, learning, pacing, search_depth, sizes
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert

_ALERTS = "ringrift_cluster.monitoring.alerts.learning"
_SELFPLAY_LIMITS = f"{CONTROLLERS}.training.selfplay_limits"


def _count_games_since_newest_attempt(state: State, key: str, config: GameConfig) -> int:
    item = find_unfinished_training_item(state, key)
    if item is None or item.spec.work_type != "training":
        return count_games_waiting_for_training(state, key, config)
    return state.totals[key].games - int(item.spec.params["games_seen"])


def _average_jobs_of_all_device_types(state: State, nodes: object = None) -> dict[str, float]:
    games = {}
    for key, row in state.timings.items():
        if row.selfplay and (config := state.config(key)):
            estimates = map(estimate_duration, row.selfplay.values())
            games[key] = mean(count_regular_job_games(state, key, entry, config.selfplay.job_ms) for entry in estimates)
    return games


def _report_rejections_as_plateau(state: State, config: str) -> Iterator[AlertCondition]:
    count = sum(model.config == config and model.status == "rejected" for model in state.models.values())
    if count >= 8:
        yield AlertCondition("plateau", f"{count} candidates were rejected", count=count)


REVERTS = {
    "small-loss-is-collapse": Revert(
        Rule.LEARNING, learning.pass_through_dip, {f"{CONTROLLERS}.evaluation.large_losses.COLLAPSE_ELO": 0}
    ),
    "collapse-discards-sound-model": Revert(
        Rule.LEARNING, learning.collapse_after_sound_model, {"statemachine.models.collapses.MAX_RETURNS": 0}
    ),
    "sound-model-expires": Revert(
        Rule.FILES,
        learning.collapse_without_retained_rejections,
        {"statemachine.artifacts.needs.find_sound_model": lambda state, key: None},
    ),
    "rejections-count-as-plateau": Revert(
        Rule.LEARNING, learning.improve_slowly, {f"{_ALERTS}._find_stall_reasons": _report_rejections_as_plateau}
    ),
    "slow-decline-is-not-reported": Revert(
        Rule.LEARNING, learning.decline_without_gate, {f"{CONTROLLERS}.training.rollback.advance_trend": lambda *_: []}
    ),
    "best-model-expires": Revert(
        Rule.FILES, learning.decline_without_gate, {"statemachine.artifacts.needs.get_trend": lambda state, key: None}
    ),
    "failed-training-counts-as-reading": Revert(
        Rule.PACING,
        sizes.break_training,
        {
            f"{_SELFPLAY_LIMITS}.find_training_failure": lambda *_: None,
            f"{_SELFPLAY_LIMITS}.count_games_waiting_for_training": _count_games_since_newest_attempt,
        },
    ),
    "failed-export-counts-as-reading": Revert(
        Rule.PACING,
        sizes.break_stage_after_training,
        {
            f"{_SELFPLAY_LIMITS}.find_training_failure": lambda *_: None,
            f"{CONTROLLERS}.training.failed_generations.is_export_failing": lambda *_: False,
        },
    ),
    "failing-window-keeps-its-size": Revert(
        Rule.SIZES,
        sizes.outgrow_trainer_that_fails,
        {
            "statemachine.jobs.size_results._add_failure": lambda *_, **__: {},
            # Omitting games would shrink the window too.
            "statemachine.accounting.omitted_games.FAILURES_BEFORE_TRIAL": 1_000,
        },
    ),
    "window-outgrows-memory": Revert(
        Rule.SIZES,
        sizes.outgrow_trainer_that_omits_positions,
        {"statemachine.work.window_size.find_memory_capacity": lambda *_: None},
    ),
    "retention-ignores-memory": Revert(
        Rule.SIZES,
        sizes.outgrow_trainer_that_omits_positions,
        {
            "statemachine.artifacts.game_needs.count_games_to_retain": lambda state, key, config, totals: (
                state.retention.window_multiple * compute_window_size_in_games(config.training, totals.games)
            )
        },
    ),
    "upgrade-lowers-retention": Revert(
        Rule.SIZES,
        sizes.upgrade_with_trainer_that_omits_positions,
        {"statemachine.work.window_size.PROGRAM_LIMITS": 0},
    ),
    "unsaved-records-block-terminations": Revert(
        Rule.SPENDING,
        budgets.exhaust_budget_without_saving_records,
        {"ringrift_cluster.extensions.autoscaler.state_writer.TRANSIENT_ERRORS": (ReplicaError,)},
    ),
    "deeper-search-rents-machines": Revert(
        Rule.SPENDING,
        search_depth.lose_machines_of_deep_search,
        {"ringrift_cluster.extensions.autoscaler.demand.is_deepened_item": lambda *_: False},
    ),
    "budget-does-not-deepen-search": Revert(
        Rule.SIZES,
        search_depth.spend_budget_on_deeper_search,
        {"ringrift_cluster.extensions.autoscaler.demand.count_jobs_of_deeper_search": lambda *_: 0},
    ),
    "failing-search-stays-deep": Revert(
        Rule.SIZES,
        search_depth.outgrow_memory_of_search,
        {"statemachine.accounting.program_limits.find_size_limit": lambda *_: None},
    ),
    "fast-machine-idles-slow-fleet": Revert(
        Rule.PACING,
        sizes.add_fast_machine_to_slow_fleet,
        {f"{CONTROLLERS}.training.selfplay.compute_mean_games_per_job": _average_jobs_of_all_device_types},
    ),
    "surplus-machines-look-busy": Revert(
        Rule.SPENDING,
        pacing.pay_for_surplus_machines,
        {"ringrift_cluster.scheduler.node_cache.find_surplus": lambda *_: Surplus()},
    ),
    "self-play-takes-the-trainers-room": Revert(
        Rule.PACING,
        pacing.train_on_only_large_machine,
        {"ringrift_cluster.scheduler.scheduling_pass.list_room_for_next_training": lambda *_, **__: []},
    ),
    "training-is-free": Revert(
        Rule.PACING,
        pacing.share_gpu_with_slow_trainer,
        {
            "ringrift_cluster.scheduler.fair_share.FairShareBalance.get_config_tracker": (
                lambda *_, **__: ShareTracker(lambda key: 1)
            )
        },
    ),
    "larger-batch-keeps-old-timing": Revert(
        Rule.SIZES, sizes.reach_scheduled_batch, {"statemachine.jobs.timings.TRAINING_SETUPS": NEVER}
    ),
    "fixed-steps-count-as-start-up": Revert(
        Rule.SIZES,
        sizes.train_with_fixed_steps,
        {f"{CONTROLLERS}.sizing.measurements.estimate_training_start_ms": lambda *_: MAX_TRAINING_START_MS},
    ),
}
