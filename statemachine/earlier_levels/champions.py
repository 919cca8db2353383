"""Derives the history of champions from the records that exist below feature level 5.

The retained events show the recent history exactly. For the time before them, a model's row gives the start of its
latest period, its gating match gives the time of its promotion and the champion that it replaced, and the spending at
its promotion gives the order of promotions. A period of which no record remains is omitted, and an unknown start or
cause is marked as unknown.

The results are stored when a cluster reaches level 5, so these rules are frozen with that level.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.schema.champions import PROMOTION_CAUSES, ChampionPeriod, PeriodCause
from statemachine.schema.cluster import Event
from statemachine.schema.figures import Spent
from statemachine.schema.models import Model
from statemachine.state import State

#: A promotion is proposed together with the verdict of its gating match, so it is applied within this time.
MAX_PROMOTION_DELAY_MS = 1_000


class _ChampionChange(NamedTuple):
    """A known change of champion."""

    period: ChampionPeriod
    #: The digest of the champion that was replaced, or "" if there was none or it is not known.
    predecessor: str = ""


def infer_champion_periods(state: State, configs: Collection[str]) -> dict[str, list[ChampionPeriod]]:
    """Return the known periods of each config, oldest first."""
    events_by_config: dict[str, list[Event]] = defaultdict(list)
    events = [event for event in state.events.values() if event.kind in ("ModelPromoted", "PromotionRolledBack")]
    for event in sorted(events, key=lambda event: event.seq):
        events_by_config[event.detail["config"]].append(event)
    return {config: _infer_periods_of_config(state, config, events_by_config[config]) for config in configs}


def _infer_periods_of_config(state: State, config: str, events: Sequence[Event]) -> list[ChampionPeriod]:
    models = _collect_promoted_models(state, config)
    changes = list(_iter_changes_in_model_rows(state, config, models))
    if events:
        changes = [change for change in changes if change.period.started_at_ms < events[0].at_ms]
    changes = [*_iter_inherited_champion(state, config), *changes, *_iter_changes_in_events(state, models, events)]
    changes.sort(key=lambda change: change.period.started_at_ms)

    periods: list[ChampionPeriod] = []
    for period, predecessor in changes:
        if predecessor:
            _append_if_new_champion(periods, _build_open_period(state, config, predecessor, period.started_at_ms))
        _append_if_new_champion(periods, period)
    if champion := state.index.champions.get(config):
        _append_if_new_champion(periods, _build_open_period(state, config, champion, state.now_ms))
    _mark_returns_as_rollbacks(periods)
    _restore_overwritten_promotions(state, periods, models)
    return [replace(period, number=number) for number, period in enumerate(periods, start=1)]


def _collect_promoted_models(state: State, config: str) -> dict[str, Model]:
    """Return the models that became champion of a config at a known time, by digest."""
    models = [state.models[digest] for _, digest in state.index.models.get(config, ())]
    branch = state.branches.get(config)
    if branch is not None and branch.taken_over is not None and branch.taken_over.model is not None:
        models.append(branch.taken_over.model)
    # A former champion that was recovered from another cluster has a placeholder time from before its registration.
    return {model.digest: model for model in models if model.promoted_at_ms >= max(model.created_at_ms, 1)}


def _iter_changes_in_events(
    state: State, models: Mapping[str, Model], events: Sequence[Event]
) -> Iterator[_ChampionChange]:
    for event in events:
        detail = event.detail
        model = models.get(event.key)
        is_promotion = event.kind == "ModelPromoted"
        period = ChampionPeriod(
            config=detail["config"],
            number=0,
            model=event.key,
            generation=int(detail.get("generation", state.models[event.key].generation)),
            started_at_ms=event.at_ms,
            cause=PROMOTION_CAUSES[detail["evidence"]] if is_promotion else PeriodCause.ROLLBACK,
            reason=detail.get("reason", ""),
            spent=(model.spent or Spent()) if is_promotion and model is not None else None,
        )
        yield _ChampionChange(period, detail.get("previous", ""))


def _iter_changes_in_model_rows(state: State, config: str, models: Mapping[str, Model]) -> Iterator[_ChampionChange]:
    ordered = sorted(models.values(), key=lambda model: (model.promoted_at_ms, model.seq))
    # For each position, the creation time of the oldest model at or after it.
    oldest_creations_ms = list(accumulate((model.created_at_ms for model in reversed(ordered)), min))[::-1]
    highest_orders = list(accumulate(map(_get_promotion_order, ordered), max))
    for position, model in enumerate(ordered):
        latest = ChampionPeriod(
            config, 0, model.digest, model.generation, model.promoted_at_ms, PeriodCause.ROLLBACK, is_inferred=True
        )
        evidence = model.evidence
        follows_later_promotion = _get_promotion_order(model) < highest_orders[position]
        # Every promotion stores evidence, so a champion without any was restored.
        if evidence is None or (follows_later_promotion and evidence.kind != "gauntlet"):
            yield _ChampionChange(latest)
            continue
        cause = PROMOTION_CAUSES[evidence.kind]
        promotion = replace(latest, cause=cause, reason=evidence.note, spent=model.spent or Spent())
        if cause is PeriodCause.GATING:
            gauntlet = state.gauntlets[evidence.gauntlet]
            predecessor = gauntlet.spec.opponent.partition("@")[0] if "@" in gauntlet.spec.opponent else ""
            if model.promoted_at_ms > gauntlet.finished_at_ms + MAX_PROMOTION_DELAY_MS:
                yield _ChampionChange(replace(promotion, started_at_ms=gauntlet.finished_at_ms), predecessor)
                yield _ChampionChange(latest)
            else:
                yield _ChampionChange(promotion, predecessor)
            continue
        # A rollback is possible only if another champion could have come between the model's creation and its latest
        # period.
        follows_other_change = position > 0 and ordered[position - 1].promoted_at_ms > model.created_at_ms
        has_older_successor = position + 1 < len(ordered) and oldest_creations_ms[position + 1] < model.promoted_at_ms
        if follows_other_change or has_older_successor:
            promotion = replace(promotion, cause=PeriodCause.UNKNOWN, reason="")
        yield _ChampionChange(promotion)


def _iter_inherited_champion(state: State, config: str) -> Iterator[_ChampionChange]:
    """Yield the model from which a branch last continued, if the config is a branch and the time is known."""
    branch = state.branches.get(config)
    if branch is None or not branch.model:
        return
    model = state.models[branch.model]
    at_ms = branch.taken_over.at_ms if branch.taken_over else branch.started_at_ms
    if model.created_at_ms > at_ms:
        return
    is_first_start = not branch.since and branch.taken_over is None
    spent = branch.start if is_first_start else None
    period = ChampionPeriod(
        config, 0, model.digest, model.generation, at_ms, PeriodCause.INHERITED, spent=spent, is_inferred=True
    )
    yield _ChampionChange(period)


def _build_open_period(state: State, config: str, digest: str, at_ms: int) -> ChampionPeriod:
    """Return the period of a model that is known to have been champion at `at_ms`, but not since when."""
    generation = state.models[digest].generation
    return ChampionPeriod(
        config, 0, digest, generation, at_ms, PeriodCause.UNKNOWN, is_inferred=True, is_start_exact=False
    )


def _append_if_new_champion(periods: list[ChampionPeriod], period: ChampionPeriod) -> None:
    if not periods or periods[-1].model != period.model:
        periods.append(period)


def _get_promotion_order(model: Model) -> tuple[bool, int]:
    """Return a key that is lower for a model that was promoted earlier. A rollback does not change the key."""
    is_initial = model.evidence is not None and model.evidence.kind == "initial"
    return not is_initial, (model.spent or Spent()).machine_ms


def _mark_returns_as_rollbacks(periods: list[ChampionPeriod]) -> None:
    """Resolve the unknown cause of a model's later period: only a rollback restores a former champion."""
    former_champions = set()
    for position, period in enumerate(periods):
        if period.cause is PeriodCause.UNKNOWN and period.is_start_exact and period.model in former_champions:
            periods[position] = replace(period, cause=PeriodCause.ROLLBACK, spent=None)
        former_champions.add(period.model)


def _restore_overwritten_promotions(state: State, periods: list[ChampionPeriod], models: Mapping[str, Model]) -> None:
    """Add the first period of each model whose time of promotion a rollback has overwritten, if its place is known."""
    first_periods = {period.model: period for period in reversed(periods)}
    orders = {digest: _get_promotion_order(model) for digest, model in models.items() if model.evidence}
    for digest in sorted(orders, key=lambda digest: (orders[digest], digest)):
        first_period = first_periods.get(digest)
        if first_period is None or first_period.spent is not None:
            continue
        position = periods.index(first_period)
        successors = (n for n in range(position) if orders.get(periods[n].model, orders[digest]) > orders[digest])
        successor = next(successors, None)
        spent = models[digest].spent or Spent()
        if successor is not None:
            period = _build_open_period(state, first_period.config, digest, periods[successor].started_at_ms)
            periods.insert(successor, replace(period, spent=spent))
        elif not first_period.is_start_exact:
            periods[position] = replace(first_period, spent=spent)
