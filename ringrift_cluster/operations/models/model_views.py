"""Lists and describes models."""

from __future__ import annotations

from ringrift_cluster.monitoring.champion_history import list_periods_of_models
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.operations.evaluation.players import (
    PlayerNameResolver,
    build_model_display_names,
    qualify_player_names,
    resolve_model,
)
from ringrift_cluster.operations.lookups import paginate, split_commas, validate_status_filter
from ringrift_cluster.operations.models.model_rows import build_head_view
from ringrift_cluster.protocol.models import (
    ModelFilter,
    ModelList,
    ModelQuery,
    ModelView,
    Opponent,
    PlayerNames,
    PlayerNamesQuery,
)
from statemachine.evaluation.abtests import estimate_elo_difference
from statemachine.evaluation.samples import build_sample
from statemachine.models import lineage, reproductions
from statemachine.models.registry import participant_model_digest
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State
from statemachine.tallies import swap_player_sides, total_games, wins_draws_losses
from statemachine.types import MatchResult

MAX_OPPONENTS = 30


def list_models(state: State, query: ModelFilter) -> ModelList:
    """List models, newest first."""
    validate_status_filter(query.status, ModelStatus)
    models, after = paginate(
        state.models, query, lambda model: query.config in ("", model.config) and query.status in ("", model.status)
    )
    promoted = [model for model in models if model.promoted_at_ms]
    periods = list_periods_of_models(state, {model.config for model in promoted}, {model.digest for model in promoted})
    configs = {model.digest: model.config for model in promoted}
    own_periods = [period for period in periods if period.config == configs[period.model]]
    return ModelList(models, dict(state.index.champions), after, own_periods)


def get_player_names(state: State, query: PlayerNamesQuery) -> PlayerNames:
    """Convert digests and full player names to short names such as `g12`."""
    players = split_commas(query.players)
    if query.config:
        return PlayerNames(PlayerNameResolver(state, query.config).build_display_names(players))
    return PlayerNames(qualify_player_names(state, players))


def get_model(state: State, digest: str, query: ModelQuery) -> ModelView:
    """Get a model, its gating tests and its provenance.

    Identify the model by its SHA-256 digest or a prefix of it, by generation (such as `g12` or `othello/g12`), or as
    `champion`. The `derivation` field records the code, parameters, games and machine time used to train the model.
    This record is kept even after the code and games are deleted.
    """
    model = state.models[resolve_model(state, digest, query.config)]
    derivation = lineage.get_model_lineage(state, model.digest)
    gauntlets = [state.gauntlets[name] for name in state.index.tests.get(model.digest, ())]
    opponents = (participant_model_digest(test.spec.opponent) for test in gauntlets)
    opponent_results = _summarize_results_by_opponent(state, model, query.opponent)
    names = build_model_display_names(
        state,
        (
            model.digest,
            model.parent,
            *opponents,
            *(participant_model_digest(opponent.player) for opponent in opponent_results),
        ),
        derivation,
    )
    for other in map(state.models.__getitem__, names):
        # A branch and its parent use the same generation numbers.
        if other.config != model.config:
            names[other.digest] = f"{other.config}/{names[other.digest]}"
    obstacle = reproductions.explain_why_not_reproducible(state, model)
    periods = list_periods_of_models(state, {model.config, state.index.root_config(model.config)}, {model.digest})
    currency, head = state.billing.currency, build_head_view(state, model.config)
    return ModelView(model, gauntlets, derivation, names, obstacle, opponent_results, currency, periods, head)


def _summarize_results_by_opponent(state: State, model: Model, opponent: str) -> list[Opponent]:
    """Return a model's results against its most frequent opponents, whichever search settings it played with.

    If `opponent` is the digest of a model, all results against that model are returned, and no others.
    """
    standings = state.index.standings.get(state.index.root_config(model.config), {})
    # Each key contains both players, so the many unrelated pairs can be skipped cheaply.
    pairings = [standings[key] for key in standings if model.digest in key and standings[key].tally]
    if opponent:
        wanted_models = {model.digest, opponent}
        pairings = [row for row in pairings if set(map(participant_model_digest, (row.a, row.b))) == wanted_models]
    pairings.sort(key=lambda pairing: -total_games(pairing.tally))
    opponents = []
    listed_pairings = pairings if opponent else pairings[:MAX_OPPONENTS]
    for pairing in listed_pairings:
        result = MatchResult(pairing.a, pairing.b, pairing.tally, pairing.histogram)
        own_result = result if participant_model_digest(pairing.a) == model.digest else swap_player_sides(result)
        elo_difference = estimate_elo_difference(build_sample(own_result.tally, own_result.histogram), INTERVAL_ERROR)
        elo_values = (round(x, 1) for x in (elo_difference.elo, elo_difference.low, elo_difference.high))
        opponents.append(Opponent(own_result.b, *wins_draws_losses(own_result.tally), *elo_values))
    return opponents
