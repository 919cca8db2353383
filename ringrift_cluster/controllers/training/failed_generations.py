"""Recognizes a config whose training yields no usable model, and decides how that config tries again."""

from __future__ import annotations

import math
from itertools import islice

from ringrift_cluster.controllers.obstacles import Decision
from ringrift_cluster.controllers.training.validation import explain_baseline_check_failure
from ringrift_cluster.controllers.work_items import compute_retry_time_ms, have_settings_changed_since, is_available
from ringrift_cluster.scheduler.selfplay_failures import MAX_BACKOFF_MS, MAX_REASON, MIN_BACKOFF_MS
from statemachine.accounting.program_limits import STEPS, WINDOW_GAMES, find_size_limit, get_program_limits
from statemachine.artifacts.removals import list_training_and_preprocessing_items
from statemachine.commands import Command
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.conditions import Condition, Wait
from statemachine.models.rejections import was_skipped
from statemachine.reasons import add_reason_code
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import ReasonCode
from statemachine.work import chains
from statemachine.work.manual_retries import explain_why_item_is_obsolete

#: Self-play stops after this many failures of a stage after training. One failure can be specific to its generation.
MAX_FAILED_EXPORTS = 2
#: Training slows down after this many consecutive models have failed their baseline check.
MAX_REFUSED_MODELS = 3
#: Number of a config's newest models that are examined.
MAX_CHECKED_MODELS = 16


def find_training_failure(state: State, key: str, config: GameConfig) -> Condition | None:
    """Return the reason why more games would not help a config. The reason also holds while a retry is running."""
    if work := get_program_limits(state, key).failed_work:
        cause = f"no model has been trained since {work} failed"
        return Condition(Wait.RETRY, cause, f"run `ringrift-node why {work}`", work=work)
    if count := _count_refused_models(state, key, config):
        return Condition(Wait.RETRY, f"the last {count} checked models have failed their baseline check")
    return None


def is_export_failing(state: State, key: str) -> bool:
    """Return whether training jobs complete, but the stages after training keep failing to produce a model."""
    limits = get_program_limits(state, key)
    return limits.games_without_model > 0 and limits.failed_generations >= MAX_FAILED_EXPORTS


def plan_export_retry(state: State, key: str) -> Decision:
    """Repeat only the failed stages of a trainer with state, which must not train on the same games again and again.

    Return no commands if a new training job is required.
    """
    item = state.work.get(get_program_limits(state, key).failed_work)
    if item is None or item.status is not WorkStatus.FAILED or not state.keeps_training_state(key):
        return []
    has_training = chains.find_originating_training_item(state, item) is not item
    has_inputs = has_training and all(is_available(state, digest) for digest in item.reads)
    if not has_inputs or have_settings_changed_since(state, item) or explain_why_item_is_obsolete(state, item):
        return []
    names = [stage.work for stage in chains.list_item_and_later_stages(state, item)]
    wait_ms = compute_retry_time_ms(state, item) - state.now_ms
    if wait_ms <= 0:
        return [RetryWork(name, "the pipeline retries the stages after training") for name in names]
    cause = f"{item.work} (failed) will be retried in {math.ceil(wait_ms / 60_000)} min"
    remedy = f"to retry now, run `ringrift-node jobs retry {' '.join(names)}`"
    return Condition(Wait.RETRY, cause, remedy, item.reason[:MAX_REASON], work=item.work)


def has_lowered_size(state: State, training: Work) -> bool:
    """Return whether the failure of a training item, or of a stage before it, has made the next item smaller."""
    items = list_training_and_preprocessing_items(state, training)
    return any(item.status is WorkStatus.FAILED and _has_caused_limit(state, item) for item in items)


def cancel_oversized_training(state: State, training: Work) -> list[Command]:
    """Cancel the remaining attempts of an item whose failures have lowered a size, because the item keeps its size.

    An item continues if an operator has retried it, or if it has a checkpoint from which it may still finish.
    """
    items = list_training_and_preprocessing_items(state, training)
    pending_items = [item for item in items if item.status is WorkStatus.PENDING]
    for item in pending_items:
        if _has_caused_limit(state, item) and not item.grants_before and not item.checkpoints:
            reason = f"a smaller item replaces {item.work}, which has failed: {item.reason}"[:256]
            cancellations = (CancelWork(link.work, reason) for link in pending_items)
            return [add_reason_code(command, ReasonCode.OUTDATED_INPUT) for command in cancellations]
    return []


def _has_caused_limit(state: State, item: Work) -> bool:
    if not item.grants:
        return False  # A limit can outlast its item, whose ID is then used again.
    limits = (find_size_limit(state, item.spec.config, size) for size in (WINDOW_GAMES, STEPS))
    return any(limit is not None and limit.work == item.work for limit in limits)


def find_delay_after_refused_models(state: State, key: str, config: GameConfig) -> Condition | None:
    """Delay training while its models cannot play. The loop does not stop, because new games may be the cure."""
    count = _count_refused_models(state, key, config)
    if not count:
        return None
    _, digest = next(reversed(state.index.models[key]))
    model = state.models[digest]
    delay_ms = min(MIN_BACKOFF_MS << (count - MAX_REFUSED_MODELS), MAX_BACKOFF_MS)
    wait_ms = model.created_at_ms + delay_ms - state.now_ms
    training = state.work.get(model.work)
    if wait_ms <= 0 or training is None or have_settings_changed_since(state, training):
        return None
    cause = (
        f"the last {count} checked models have failed their baseline check, so the next training job starts in "
        f"{math.ceil(wait_ms / 60_000)} min or when the settings change"
    )
    return Condition(Wait.RETRY, cause)


def _count_refused_models(state: State, key: str, config: GameConfig) -> int:
    """Count the consecutive trained models that have failed their check under this champion. 0 if they are too few."""
    champion = state.models.get(state.index.champions.get(key, ""))
    since_ms = champion.promoted_at_ms if champion else 0
    entries = islice(reversed(state.index.models.get(key, ())), MAX_CHECKED_MODELS)
    recent_models = (state.models[digest] for _, digest in entries)
    models = [model for model in recent_models if model.work and model.created_at_ms >= since_ms]
    if not config.training.is_independent or sum(map(_was_refused, models)) < MAX_REFUSED_MODELS:
        return 0
    count = 0
    for model in models:
        if _was_refused(model):
            count += 1
        elif _has_passed_check(state, config, model):
            break
    return count if count >= MAX_REFUSED_MODELS else 0


def _was_refused(model: Model) -> bool:
    return model.evidence is not None and model.evidence.kind == "validation"


def _has_passed_check(state: State, config: GameConfig, model: Model) -> bool:
    if model.status is ModelStatus.CANDIDATE or was_skipped(model):
        return explain_baseline_check_failure(state, model.config, config, model.digest) == ""
    return model.evidence is None or model.evidence.kind != "line"
