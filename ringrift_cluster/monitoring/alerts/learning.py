"""Alerts about training quality: whether a config's models beat a constant prediction and are still improving.

Losses are read from the metrics of the training items, in units of 0.0001 nat. If the training program reports no
losses, only the history of its models is used.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice, pairwise

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.trend_verdicts import describe_finding
from ringrift_cluster.diagnostics.error_lines import summarize_error
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.commands.trends import Trend, TrendVerdict
from statemachine.conditions import join_clauses
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.models.collapses import find_collapse_series
from statemachine.models.registry import is_initial_champion
from statemachine.models.rejections import was_skipped
from statemachine.models.trends import get_trend, get_trend_with_verdict
from statemachine.query_results import Reason
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.training_lines import CollapseSeries
from statemachine.state import State

#: Against a lucky champion, two healthy models can collapse by chance.
COLLAPSES_FOR_LASTING_ALERT = 3
#: Number of consecutive training runs worse than a constant prediction that raises an alert. One may be chance.
WORSE_IN_A_ROW = 3
#: Number of consecutive training runs no better than a constant prediction that raises an alert.
FLAT_IN_A_ROW = 5
REJECTED_IN_A_ROW = 8
#: Number of recent models from which the usual interval between models is taken.
RECENT_MODELS = 8
#: A loss is flat unless it beats a constant prediction by more than 1/N, where N is this value.
FLAT_DIVISOR = 200
#: Training is stalled if no model was produced for this multiple of the longest interval between recent models.
IDLE_FACTOR = 5
#: Minimum duration of a training stall, as a multiple of `timing.alarm_after_ms`.
IDLE_ALERT_DELAYS = 10
_NUMBER = re.compile(r"([0-9]{1,9})(?:\.([0-9]{1,18}))?")
_DEAD = re.compile(r"([0-9]{1,9}) of ([0-9]{1,9})")


def latest_training_metrics(state: State, config: str) -> dict[str, str]:
    """Return the metrics of the training run that produced the newest model."""
    return next(_iterate_training_metrics(state, config), {})


WORSE_THAN_GUESSING = AlertKind(
    "worse_than_guessing", "The models of a config predict worse than a constant prediction."
)
NOT_LEARNING = AlertKind("not_learning", "The models of a config no longer improve.")


def find_learning_problems(state: State) -> Iterator[AlertCondition]:
    """Report configs whose models are worse than a constant prediction or do not improve. Runs in O(configs).

    Branches raise no alert, because they are experiments whose purpose is to measure how well they learn.
    """
    enabled = [key for key, config in state.configs().items() if config.enabled and key not in state.branches]
    for describe in (_describe_overfitting, _describe_decline, _describe_collapse, _describe_stall):
        for key in enabled:
            if condition := describe(state, key):
                yield replace(condition, subject=key, work_type="training")


def _describe_overfitting(state: State, key: str) -> AlertCondition | None:
    recent_runs = list(islice(_iterate_training_metrics(state, key), WORSE_IN_A_ROW))
    pairs = [_parse_validation_and_baseline_loss(metrics, "value") for metrics in recent_runs]
    if len(recent_runs) < WORSE_IN_A_ROW or not all(pair and pair[0] > pair[1] for pair in pairs):
        return None
    metrics = recent_runs[0]
    # A larger window has no effect while training omits the games that do not fit into its memory.
    window_setting = "training.stage.needs.ram_bytes" if "omitted_positions" in metrics else "training.window_games"
    return AlertCondition(
        WORSE_THAN_GUESSING.name,
        f"for {WORSE_IN_A_ROW} training runs, the models of {key} have predicted the results of new games worse than "
        f"a constant prediction (loss {metrics['validation_value_loss']} versus {metrics['constant_value_loss']})",
        f"the models are overfitting: increase `{window_setting}`, train for fewer steps, or lower `learning_rate`",
    )


def _describe_stall(state: State, key: str) -> AlertCondition | None:
    signs = list(_find_stall_reasons(state, key))
    if not signs:
        return None
    return AlertCondition(
        NOT_LEARNING.name,
        f"{key} is not improving: {signs[0].cause}",
        join_clauses(signs[0].remedy, *(sign.sentence for sign in signs[1:])),
        reasons=tuple(Reason.from_condition(sign, sign.count) for sign in signs),
    )


REGRESSION = AlertKind("regression", "The recent models of a config are clearly weaker than its earlier models.")


def _describe_decline(state: State, key: str) -> AlertCondition | None:
    trend = get_trend_with_verdict(state, key, TrendVerdict.DECLINING)
    if trend is None:
        return None
    cause = f"{key} has become weaker: {describe_finding(trend.finding)}"
    return AlertCondition(REGRESSION.name, cause, _advise_on_decline(state, key, trend))


def _advise_on_decline(state: State, key: str, trend: Trend) -> str:
    advice = "check its loss curves, and lower the learning rate"
    best = state.models.get(trend.best)
    if best is None or best.digest not in state.artifacts:
        return advice
    advice += f". Its best model, g{best.generation}, is retained"
    if best.status is ModelStatus.FORMER and state.configs()[key].gate.promote == "always":
        advice += f"; to restore it, run `ringrift-node models rollback {key} g{best.generation} --reason regression`"
        if state.keeps_training_state(key):
            advice += ". Training continues from its newest state until you remove the newer training states"
    return advice


COLLAPSE = AlertKind("collapse", "A trained model cannot play, or is much weaker than the champion.")


def _describe_collapse(state: State, key: str) -> AlertCondition | None:
    series = _find_collapses_to_report(state, key)
    if series is None:
        return None
    name = f"g{state.models[series.latest.model].generation}"
    remedy = f"see `ringrift-node models show {key} {name}`"
    if state.training_lines[key].collapse is not None:
        remedy = (
            f"the champion plays all games until a later model finishes a gating match without a large loss; {remedy}"
        )
    if series.count >= COLLAPSES_FOR_LASTING_ALERT:
        remedy += f"; training has collapsed {series.count} times without a promotion, so lower the learning rate"
    else:
        remedy += "; if this recurs, lower the learning rate"
    if state.keeps_training_state(key):
        remedy += ", and remove the damaged training states with `ringrift-node artifacts remove`"
    return AlertCondition(
        COLLAPSE.name, f"the model {name} of {key} has collapsed", remedy, summarize_error(series.latest.reason)
    )


def _find_collapses_to_report(state: State, key: str) -> CollapseSeries | None:
    """Repeated collapses are reported even while the models are sound, because each collapse rewinds the trend."""
    row, series = state.training_lines.get(key), find_collapse_series(state, key)
    count = series.count if series is not None else 1
    if row is not None and row.collapse is not None:
        return CollapseSeries(count, row.collapse)
    return series if count >= COLLAPSES_FOR_LASTING_ALERT else None


def _iterate_models_newest_first(state: State, config: str) -> Iterator[Model]:
    """Yield the models of a config, newest first."""
    return (state.models[digest] for _, digest in reversed(state.index.models.get(config, ())))


def _iterate_training_metrics(state: State, config: str) -> Iterator[dict[str, str]]:
    """Yield the metrics of a config's training runs, newest first, skipping runs whose work item has been deleted."""
    items = (state.work.get(model.work) for model in _iterate_models_newest_first(state, config))
    return (item.metrics for item in items if item is not None and item.spec.work_type == "training")


@lru_cache(8_192)
def _parse_loss(text: str) -> int | None:
    """Parse a loss in units of 0.0001, or return None if the text is not a decimal number."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        return None
    whole, decimals = match.groups(default="")
    return int(whole) * 10_000 + int(decimals.ljust(4, "0")[:4])


def _parse_validation_and_baseline_loss(metrics: dict[str, str], head: str) -> tuple[int, int] | None:
    """Return the validation loss of a network head and the loss of a constant prediction, or None if one is missing."""
    loss = _parse_loss(metrics.get(f"validation_{head}_loss", ""))
    constant_loss = _parse_loss(metrics.get(f"constant_{head}_loss", ""))
    return None if loss is None or constant_loss is None else (loss, constant_loss)


def _find_stall_reasons(state: State, config: str) -> Iterator[AlertCondition]:
    """Yield the signs that a config is not improving, each with advice on what to check."""
    if trend := get_trend_with_verdict(state, config, TrendVerdict.PLATEAU):
        remedy = "lower the learning rate, or use a deeper search or a larger network"
        generations = trend.generation - trend.finding.since_generation
        yield AlertCondition("plateau", describe_finding(trend.finding), remedy, count=generations)
    elif _do_rejections_show_stall(state, config):
        yield AlertCondition(
            "rejected",
            f"the last {REJECTED_IN_A_ROW} candidate models were rejected",
            f"to see their scores, run `ringrift-node tests list --config {config}`",
            count=REJECTED_IN_A_ROW,
        )
    recent_runs = list(islice(_iterate_training_metrics(state, config), FLAT_IN_A_ROW))
    if len(recent_runs) == FLAT_IN_A_ROW and all(_is_loss_flat(metrics) for metrics in recent_runs):
        yield AlertCondition(
            "flat",
            f"in the last {FLAT_IN_A_ROW} training runs, neither the policy nor the value loss on validation games "
            "beat a constant prediction",
            "check that the games belong to this config and that their outcomes depend on the moves played",
            count=FLAT_IN_A_ROW,
        )
    dead_units = _DEAD.fullmatch(recent_runs[0].get("dead_units", "")) if recent_runs else None
    if dead_units:
        dead_count, unit_count = map(int, dead_units.groups())
        if unit_count and 2 * dead_count > unit_count:
            cause = f"{dead_units[0]} units of the score head are dead"
            yield AlertCondition("dead_units", cause, "lower `learning_rate`", count=dead_count)
    created_times_ms = [
        model.created_at_ms for model in islice(_iterate_models_newest_first(state, config), RECENT_MODELS)
    ]
    max_interval_ms = max((later - earlier for later, earlier in pairwise(created_times_ms)), default=0)
    control = state.config_controls.get(config)
    resumed_at_ms = control.resumed_at_ms if control else 0
    idle_ms = state.now_ms - max(created_times_ms[0], resumed_at_ms) if created_times_ms else 0
    expects_models = (
        len(created_times_ms) > 2
        and not state.cluster.paused
        and not describe_if_target_elo_reached(state, config)
        and not has_trained_last_generation(state, config)
    )
    if expects_models and idle_ms >= max(
        IDLE_FACTOR * max_interval_ms, IDLE_ALERT_DELAYS * state.timing.alarm_after_ms
    ):
        remedy = f"check its self-play and training items with `ringrift-node work list --config {config}`"
        yield AlertCondition("idle", f"no model has been trained for {idle_ms // 60_000} min", remedy)


def _do_rejections_show_stall(state: State, config: str) -> bool:
    """Rejections are normal in a mature run. They count only against an untrained champion, or without a trend."""
    if trend := get_trend(state, config):
        champion = state.models.get(state.index.champions.get(config, ""))
        # An uploaded first model has no work item, and may be strong.
        is_untrained = champion is not None and is_initial_champion(champion) and bool(champion.work)
        if not is_untrained or trend.finding.verdict is TrendVerdict.IMPROVING:
            return False
    models = _iterate_models_newest_first(state, config)
    decided_models = (model for model in models if model.status is not ModelStatus.CANDIDATE and not was_skipped(model))
    rejections = [model.status is ModelStatus.REJECTED for model in islice(decided_models, REJECTED_IN_A_ROW)]
    return len(rejections) == REJECTED_IN_A_ROW and all(rejections)


def _is_loss_flat(metrics: dict[str, str]) -> bool:
    pairs = [_parse_validation_and_baseline_loss(metrics, head) for head in ("policy", "value")]
    return all(pair and FLAT_DIVISOR * pair[0] >= (FLAT_DIVISOR - 1) * pair[1] for pair in pairs)
