"""Fits the ratings of a config and its branches, and orders them as requests need them."""

from __future__ import annotations

from typing import NamedTuple

from statemachine.evaluation.chunked_sort import sort_in_chunks
from statemachine.evaluation.elo import fit_all_players, select_most_reliable_rankings
from statemachine.query_results import Ranking
from statemachine.tallies import ConfigResults


class ModelRankings(NamedTuple):
    """The models of one config, each with its most-played settings."""

    #: All rated models, by generation.
    models: list[Ranking]
    #: The current and former champions, by the start of their latest period.
    champions: list[Ranking]


class RatingFit:
    """One fit of a config and its branches. Create it in a worker thread."""

    def __init__(self, results: ConfigResults) -> None:
        self.results = results
        self._rankings, self.joint = fit_all_players(results)
        models = results.models
        #: The most reliable ranking of each model, by digest.
        self.by_model = {row.model: row for row in select_most_reliable_rankings(self._rankings) if row.model in models}
        self._by_config = {config: ModelRankings([], []) for config in {model.config for model in models.values()}}
        rows = sort_in_chunks(self.by_model.values(), lambda row: (row.generation, models[row.model].created_at_ms))
        for row in rows:
            self._by_config[models[row.model].config].models.append(row)
        champions = (models[row.model] for row in rows if models[row.model].promoted_at_ms)
        for model in sort_in_chunks(champions, lambda model: (model.promoted_at_ms, model.created_at_ms)):
            self._by_config[model.config].champions.append(self.by_model[model.digest])

    def list_players(self, config: str) -> list[Ranking]:
        """Return the baselines and the players of one config's models, best first."""
        if self._by_config.keys() <= {config}:
            return self._rankings
        models = self.results.models
        return [row for row in self._rankings if row.model not in models or models[row.model].config == config]

    def get_model_rankings(self, config: str) -> ModelRankings:
        return self._by_config.get(config, ModelRankings([], []))
