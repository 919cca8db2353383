"""Plays the newest model of a config against the reference of its strength trend, and records the results."""

from __future__ import annotations

import hashlib

import msgspec
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    build_check_items,
    get_head_to_head_score,
    get_rating_game_priority,
    rated_player_name,
)
from ringrift_cluster.controllers.evaluation.trend_checks import check_measurement
from ringrift_cluster.controllers.evaluation.trend_points import add_measurement, replace_reference
from ringrift_cluster.controllers.training.promotion import list_untested_candidates
from ringrift_cluster.controllers.training.selfplay_model import can_model_play
from ringrift_cluster.controllers.training.validation import restrict_repeat_to_nodes
from ringrift_cluster.controllers.work_items import (
    ItemSeries,
    choose_next_item_name,
    is_available,
    list_numbered_items_and_next_names,
)
from ringrift_cluster.scheduler.match_budget import may_start_trend_games
from ringrift_cluster.scheduler.second_opinions import find_nodes_for_second_opinion
from statemachine import generated_ids, queries
from statemachine.commands import Command
from statemachine.commands.origins import Purpose
from statemachine.commands.trends import RecordTrend, Trend
from statemachine.commands.work import AddWork
from statemachine.conditions import Condition
from statemachine.evaluation.samples import ScoreSample
from statemachine.models.training_line import list_models_after
from statemachine.schema.matches import pair_key
from statemachine.schema.models import Model
from statemachine.schema.work import WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import HoldKind

#: The reference is replaced when this many models have failed to play it. New code may be unable to load an old model.
MAX_FAILED_MODELS = 2
#: A measurement that is still in doubt after this multiple of `watch_games` is left out of the trend.
MAX_GAMES_FACTOR = 4


def advance_trend(state: State, key: str, config: GameConfig) -> list[Command]:
    """Start a config's trend, add a model whose games are complete, or queue games. Branches have no trend."""
    row = state.training_lines.get(key)
    if row is None or key in state.branches:
        return []
    if not config.gate.watch_games or generated_ids.build_unique_name(generated_ids.WATCH, key) in state.index.unique:
        return []
    trend, trend_seq = row.trend or None, row.trend_seq or 0
    if trend is None or trend.conditions != _identify_conditions(config):
        new_trend = _start_trend(state, key, config, trend)
        return [RecordTrend(key, new_trend, trend_seq)] if new_trend is not None else []

    if not is_available(state, trend.reference):
        return _make_champion_the_reference(state, key, trend, trend_seq)

    models = [model for model in list_models_after(state, key, trend.reference) if model.generation > trend.generation]
    player = next((model for model in models if _may_play(state, key, config, model)), None)
    if player is None:
        return []
    for model in reversed(models):
        games = _count_games(state, key, config, model.digest, trend.reference)
        if games >= config.gate.watch_games or (games and model.generation < player.generation):
            return _record_or_confirm_measurement(state, key, config, trend, trend_seq, model)
    champion = queries.champion_digest(state, key)
    failed_count = sum(_has_failed_to_play(state, key, model.digest, trend.reference, 0) for model in models)
    if failed_count >= MAX_FAILED_MODELS and champion != trend.reference:
        return _make_champion_the_reference(state, key, trend, trend_seq)
    if not may_start_trend_games(state, key, config):
        return []
    return [*_queue_watch_games(state, key, config, player.digest, trend.reference)]


def _record_or_confirm_measurement(
    state: State, key: str, config: GameConfig, trend: Trend, trend_seq: int, model: Model
) -> list[Command]:
    """Add a model to the trend, unless its measurement is in doubt and other nodes could play."""
    player = rated_player_name(model.digest, config)
    standing = state.standings[pair_key(key, player, rated_player_name(trend.reference, config))]
    sample, doubt, deviating_nodes = check_measurement(state, trend, standing, player)
    usable_nodes = find_nodes_for_second_opinion(state, config.gate.stage, key) - deviating_nodes
    other_nodes = usable_nodes.difference(doubt.nodes if doubt else ())
    if doubt is None or (doubt.kind is HoldKind.SINGLE_NODE and not other_nodes):
        return [RecordTrend(key, _add_model(state, config, trend, model, sample), trend_seq)]
    games = total_games(standing.tally)
    has_games_left = games < MAX_GAMES_FACTOR * config.gate.watch_games
    can_play = is_available(state, model.digest) and not _has_failed_to_play(
        state, key, model.digest, trend.reference, games
    )
    if not (other_nodes and has_games_left and can_play):
        return [RecordTrend(key, replace(trend, generation=model.generation), trend_seq)]
    items = _queue_watch_games(state, key, config, model.digest, trend.reference)
    return [restrict_repeat_to_nodes(state, item, other_nodes) for item in items]


def _make_champion_the_reference(state: State, key: str, trend: Trend, trend_seq: int) -> list[Command]:
    """Keep the best model and the verdict, because an unreachable file may return."""
    champion = queries.champion_digest(state, key)
    if not is_available(state, champion):
        return []
    is_gated = state.configs()[key].gate.promote == "test"
    new_trend = replace_reference(trend, champion, state.totals[key].generations, is_gated=is_gated)
    return [RecordTrend(key, new_trend, trend_seq)]


def _queue_watch_games(state: State, key: str, config: GameConfig, model: str, reference: str) -> list[AddWork]:
    """Queue the next job of the `watch_games` games between two models. A config has one such job at a time."""
    unique = generated_ids.build_unique_name(generated_ids.WATCH, key)
    if unique in state.index.unique or not is_available(state, model) or not is_available(state, reference):
        return []
    played_games = _count_games(state, key, config, model, reference)
    name = choose_next_item_name(state, ItemSeries(generated_ids.build_watch_stem(key, model, reference, played_games)))
    if isinstance(name, Condition):
        return []
    player, opponent = rated_player_name(model, config), rated_player_name(reference, config)
    missing_games = config.gate.watch_games - played_games
    games = missing_games if missing_games > 0 else config.gate.watch_games  # A second opinion exceeds the number.
    pairing = Pairing(key, player, opponent, games, priority=get_rating_game_priority(config))
    return [replace(item, unique=unique) for item in build_check_items(state, pairing, Purpose.RATING, [name])]


def _identify_conditions(config: GameConfig) -> str:
    """Return a fingerprint of the settings that determine how much a given difference in strength scores."""
    conditions = (config.gate.harness, config.gate.stage.template, config.gate.stage.params)
    return hashlib.sha256(msgspec.json.encode(conditions, order="sorted")).hexdigest()[:8]


def _start_trend(state: State, key: str, config: GameConfig, previous: Trend | None) -> Trend | None:
    """Prefer the best model so far as the reference, so that a restart neither hides a decline nor loses that model."""
    choices = (previous.best if previous is not None else "", queries.champion_digest(state, key))
    reference = next((digest for digest in choices if is_available(state, digest)), None)
    if reference is None:
        return None
    generation = state.totals[key].generations
    return Trend(reference, generation, generation, reference, _identify_conditions(config))


def _may_play(state: State, key: str, config: GameConfig, model: Model) -> bool:
    """Without a gate, only champions play, so that `models rollback` can restore the best model."""
    if not config.training.is_independent and model.digest in list_untested_candidates(state, key):
        return False  # Training waits for the verdict on this model.
    is_champion = model.digest == queries.champion_digest(state, key)
    is_eligible = is_champion or (config.gate.promote == "test" and can_model_play(state, model))
    return is_eligible and is_available(state, model.digest)


def _has_failed_to_play(state: State, key: str, model: str, reference: str, played_games: int) -> bool:
    series = ItemSeries(generated_ids.build_watch_stem(key, model, reference, played_games))
    items, _ = list_numbered_items_and_next_names(state, series)
    return bool(items) and items[-1].status is WorkStatus.FAILED


def _count_games(state: State, key: str, config: GameConfig, model: str, reference: str) -> int:
    _, games = get_head_to_head_score(
        state, key, rated_player_name(model, config), rated_player_name(reference, config)
    )
    return games


def _add_model(state: State, config: GameConfig, trend: Trend, model: Model, sample: ScoreSample) -> Trend:
    template = state.template(config.gate.stage.template)
    has_fair_seats = sample.group_games > 1 or (template is not None and template.seats_a is not None)
    new_trend = add_measurement(trend, model.digest, model.generation, sample, has_fair_seats=has_fair_seats)
    if is_available(state, model.digest):
        return new_trend
    # A model without a file can be neither the reference nor the best model.
    return replace(trend, generation=new_trend.generation, points=new_trend.points, finding=new_trend.finding)
