"""Raises an alert when a champion is clearly weaker than an earlier champion of the last 24 hours."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import NamedTuple

from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.monitoring.champion_history import Periods, find_position_at
from statemachine.evaluation.abtests import critical_z_value
from statemachine.models.registry import UNGATED, participant_model_digest
from statemachine.models.trends import get_trend
from statemachine.query_results import Alarm
from statemachine.schema.champions import ROLLBACK_CAUSES
from statemachine.schema.models import ModelStatus
from statemachine.state import State
from statemachine.tallies import ConfigResults

DAY_MS = 24 * 3_600_000
MIN_ELO_DECLINE = 30.0
#: The probability that a champion differs by chance from any of the day's equally strong champions.
FALSE_ALERT_RATE = 0.003
#: The standard error of a lopsided result is large because the distance has no upper bound, not because it may be zero.
LARGE_ELO_DECLINE = 500.0
LARGE_DECLINE_STANDARD_ERRORS = 2.0


class RatingDecline(NamedTuple):
    #: How much weaker the champion is than the champion of `peak_generation`.
    elo: float
    config: str
    champion_elo: float
    peak_generation: int


def collect_configs_judged_by_trend(state: State) -> set[str]:
    """Return the configs that get the alert `regression` instead. Without a gate, healthy champions differ clearly."""
    return {key for key, config in state.configs().items() if config.gate.promote == "always" and get_trend(state, key)}


def find_rating_decline(config: str, fit: RatingFit, periods: Periods, now_ms: int) -> RatingDecline | None:
    """Return the largest significant decline. Call this function in a worker thread."""
    ratings = fit.by_model
    champion = ratings.get(_find_latest_measured_champion(fit.results, periods))
    if champion is None:
        return None
    first_position = max(find_position_at(periods, now_ms - DAY_MS), _find_position_of_last_rollback(periods))
    recent_models = {period.model for period in periods[first_position:]}
    rivals = [ratings[model] for model in recent_models if model in ratings]
    _, _, settings = champion.participant.partition("@")
    stronger_rivals = [
        rival
        for rival in rivals
        if rival.elo - champion.elo >= MIN_ELO_DECLINE and rival.participant.endswith(f"@{settings}")
    ]
    if not stronger_rivals:
        return None
    differences = fit.joint.compare_players([rival.participant for rival in stronger_rivals], champion.participant)
    declines = [
        RatingDecline(rival.elo - champion.elo, config, champion.elo, rival.generation)
        for rival in stronger_rivals
        if (difference := differences.get(rival.participant)) and _is_significant(*difference, len(rivals) - 1)
    ]
    return max(declines, default=None)


def _find_position_of_last_rollback(periods: Periods) -> int:
    """Return 0 without a rollback. A rollback is a choice among the earlier champions, so they are no longer rivals."""
    return max((position for position, period in enumerate(periods) if period.cause in ROLLBACK_CAUSES), default=0)


def _is_significant(elo: float, stderr: float, comparisons: int) -> bool:
    if elo >= LARGE_ELO_DECLINE:
        return elo >= LARGE_DECLINE_STANDARD_ERRORS * stderr
    return elo >= critical_z_value(FALSE_ALERT_RATE / comparisons) * stderr


def _find_latest_measured_champion(results: ConfigResults, periods: Periods) -> str:
    """Return the latest champion in the results that has had a gating test or games against a model."""
    pairs = ((participant_model_digest(row.a), participant_model_digest(row.b)) for row in results.standings)
    collect_measured_models = cache(lambda: {digest for pair in pairs if all(pair) for digest in pair})
    for period in reversed(periods):
        model = results.models.get(period.model)
        is_newer_than_results = period.model and (model is None or model.status is ModelStatus.CANDIDATE)
        if is_newer_than_results and period.cause not in ROLLBACK_CAUSES:
            continue
        is_ungated = model is not None and model.evidence is not None and model.evidence.kind == UNGATED
        if not is_ungated or period.cause in ROLLBACK_CAUSES or period.model in collect_measured_models():
            return period.model
    return ""


STRENGTH_FALLING = AlertKind(
    "strength_falling", "A champion is clearly weaker than an earlier champion of the last 24 hours."
)


def build_decline_alerts(declines: Iterable[RatingDecline | None]) -> tuple[Alarm, ...]:
    """Return one alert that describes the largest decline of all configs, or no alert."""
    return group_into_alerts(map(_describe_decline, sorted(filter(None, declines), reverse=True)))


def _describe_decline(decline: RatingDecline) -> AlertCondition:
    return AlertCondition(
        STRENGTH_FALLING.name,
        f"the champion of {decline.config} is rated {decline.champion_elo:.0f}, which is {decline.elo:.0f} Elo below "
        f"the 24-hour peak (g{decline.peak_generation})",
        f"compare the models with `ringrift-node elo {decline.config}`, and restore an earlier champion with "
        "`ringrift-node models rollback`",
        subject=decline.config,
    )
