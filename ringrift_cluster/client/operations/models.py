"""Operations on models, gating tests, match results and ratings."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, fill_in_missing_id, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.champions import ChampionHistory, ChampionHistoryQuery
from ringrift_cluster.protocol.elo import EloHistory, RankingQuery, RankingTable
from ringrift_cluster.protocol.gauntlets import GauntletFilter, GauntletList, GauntletQuery, GauntletRun
from ringrift_cluster.protocol.matches import MatchFilter, MatchList, NodeResults
from ringrift_cluster.protocol.models import (
    Keeping,
    ModelFilter,
    ModelList,
    ModelView,
    PlayerNames,
    PlayerNamesQuery,
    Remade,
    Remaking,
)
from ringrift_cluster.protocol.sprt import SprtHistory
from ringrift_cluster.protocol.tables import ModelSearch, ModelTable

#: Number of players that fit into the URL of one request.
NAMES_PER_REQUEST = 50


class ModelOperations(OperationGroup):
    @filter_operation(ModelFilter)
    def models(self, query: ModelFilter = ModelFilter()) -> Flow[ModelList]:
        """List the models that match a filter."""
        return self.session.get("/models", ModelList, query)

    @filter_operation(ModelSearch)
    def search_models(self, query: ModelSearch = ModelSearch()) -> Flow[ModelTable]:
        """List models with their names, ratings and gating results."""
        return self.session.get("/search/models", ModelTable, query)

    @operation
    def model(self, digest: str, view: View = View()) -> Flow[ModelView]:
        """Return a model and its provenance, by digest, digest prefix, generation (such as `g12`) or `champion`.

        If the name matches models in several configs, pass a `ModelQuery` that specifies the config.
        """
        return self.session.get(build_resource_path("models", digest), ModelView, view)

    @operation
    def pin_model(self, model: str, config: str = "") -> Flow[Outcome]:
        """Protect a model, and the inputs needed to reproduce it, from deletion."""
        return self.session.send(Keeping(model=model, config=config, keep=True))

    @operation
    def unpin_model(self, model: str, config: str = "") -> Flow[Outcome]:
        """Undo `pin_model`, so that normal retention applies."""
        return self.session.send(Keeping(model=model, config=config, keep=False))

    @operation
    def player_names(self, players: Iterable[str], config: str = "") -> Flow[dict[str, str]]:
        """Return the short name, such as `g12`, of each digest or full player name.

        Without `config`, only models are named, and their names start with their config, as in `othello/g12`.
        """
        remaining = sorted(set(players) - {""})
        names: dict[str, str] = {}
        for first in range(0, len(remaining), NAMES_PER_REQUEST):
            query = PlayerNamesQuery(players=",".join(remaining[first : first + NAMES_PER_REQUEST]), config=config)
            names |= (yield from self.session.get("/players", PlayerNames, query)).names
        return names

    @operation
    def reproduce(self, body: Remaking) -> Flow[Remade]:
        """Reproduce a model by repeating its training."""
        return self.session.send(body)

    @operation
    def gauntlet_run(self, run: GauntletRun) -> Flow[Outcome]:
        """Start a gating test (gauntlet) for a candidate model. An ID is generated if none is given."""
        return self.session.send(fill_in_missing_id(self.session, run, "gauntlet_id", "gauntlet"))

    @filter_operation(GauntletFilter)
    def gauntlet_results(self, query: GauntletFilter = GauntletFilter()) -> Flow[GauntletList]:
        """List the gating tests that match a filter."""
        return self.session.get("/gauntlet/results", GauntletList, query)

    @operation
    def gauntlet_history(self, gauntlet_id: str = "") -> Flow[SprtHistory]:
        """Return the log-likelihood ratio and the Elo estimate of a gating test over time (default: the newest)."""
        return self.session.get("/gauntlet/history", SprtHistory, GauntletQuery(gauntlet_id=gauntlet_id))

    @filter_operation(RankingQuery)
    def elo(self, query: RankingQuery = RankingQuery()) -> Flow[RankingTable]:
        """Return the Elo ratings for each config, highest first."""
        return self.session.get("/elo/rankings", RankingTable, query)

    @filter_operation(RankingQuery)
    def elo_history(self, query: RankingQuery = RankingQuery()) -> Flow[EloHistory]:
        """Return the Elo ratings by config and model generation."""
        return self.session.get("/elo/history", EloHistory, query)

    @filter_operation(ChampionHistoryQuery)
    def champion_history(self, query: ChampionHistoryQuery = ChampionHistoryQuery()) -> Flow[ChampionHistory]:
        """Return every period as champion for each config, including rollbacks."""
        return self.session.get("/elo/champions", ChampionHistory, query)

    @filter_operation(MatchFilter)
    def matches(self, query: MatchFilter = MatchFilter()) -> Flow[MatchList]:
        """List the recorded matches, newest first."""
        return self.session.get("/matches", MatchList, query)

    @operation
    def node_results(self, view: View = View()) -> Flow[NodeResults]:
        """Compare each node's match results with those of the other nodes."""
        return self.session.get("/matches/nodes", NodeResults, view)
