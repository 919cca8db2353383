"""Detects regressions among champions without a gating match, in a cluster that cannot store strength trends yet."""

from __future__ import annotations

from itertools import islice, pairwise
from typing import NamedTuple

from statemachine.champions.periods import iter_line_of_champions
from statemachine.feature_levels import CHAMPION_PERIODS, STRENGTH_TRENDS
from statemachine.models.registry import UNGATED
from statemachine.schema.matches import pair_key
from statemachine.schema.models import Model
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import wins_draws_losses

#: Number of a config's newest models that are examined.
MAX_MODELS = 32
#: A champion has regressed if its losses exceed its wins by this many standard errors.
STANDARD_ERRORS = 3


class ChampionHeadToHead(NamedTuple):
    """A champion's results against an earlier champion."""

    model: Model
    reference: Model
    won: int
    drawn: int
    lost: int

    @property
    def games(self) -> int:
        return self.won + self.drawn + self.lost

    @property
    def is_regression(self) -> bool:
        return self.lost > self.won and (self.lost - self.won) ** 2 >= STANDARD_ERRORS**2 * (self.won + self.lost)


def check_ungated_champions_for_regression(
    state: State, key: str, config: GameConfig
) -> tuple[ChampionHeadToHead | None, ChampionHeadToHead | None]:
    """Return the comparison that the current champion has to play, and the regression that is still unresolved.

    A champion is compared with its predecessor. After a regression, later champions are compared with the model from
    before it, until one of them wins at least as many games as it loses.
    """
    if state.cluster.supports(STRENGTH_TRENDS):
        return None, None
    champion = state.models.get(state.index.champions.get(key, ""))
    if champion is None or champion.evidence is None or champion.evidence.kind != UNGATED:
        return None, None
    latest = regression = None
    for previous, model in pairwise(_list_recent_champions(state, key)):
        reference = regression.reference if regression else previous
        latest = _collect_head_to_head_results(state, key, config, model, reference)
        if latest.is_regression:
            regression = latest
        elif latest.games and latest.won >= latest.lost:
            regression = None
    return latest, regression


def _list_recent_champions(state: State, key: str) -> list[Model]:
    """Return the latest champions that led to the current one, oldest first."""
    if state.cluster.supports(CHAMPION_PERIODS):
        line = islice(iter_line_of_champions(state, key), MAX_MODELS)
        return [state.models[digest] for digest in line][::-1]
    newest = (state.models[digest] for _, digest in islice(reversed(state.index.models.get(key, ())), MAX_MODELS))
    return sorted((model for model in newest if model.promoted_at_ms), key=lambda m: (m.promoted_at_ms, m.seq))


def _collect_head_to_head_results(
    state: State, key: str, config: GameConfig, model: Model, reference: Model
) -> ChampionHeadToHead:
    player = f"{model.digest}@{config.gate.harness}"
    opponent = f"{reference.digest}@{config.gate.harness}"
    standing = state.standings.get(pair_key(state.index.root_config(key), player, opponent))
    won, drawn, lost = wins_draws_losses(standing.tally if standing is not None else ())
    if standing is not None and standing.a != player:
        won, lost = lost, won
    return ChampionHeadToHead(model, reference, won, drawn, lost)
