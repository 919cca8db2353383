"""Ratings of models and baselines, and the matches that they are told of."""

from __future__ import annotations

from fastapi import APIRouter

from ringrift_cluster.api.dependencies import ADMIN, READ, SUBMIT, Body, CurrentCall, Query
from ringrift_cluster.api.reads import asked_configs, read_each
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.elo import EloHistory, Generation, GenerationsQuery, RankingQuery, RankingTable
from ringrift_cluster.protocol.matches import Voiding
from statemachine.commands.matches import RecordMatch, VoidMatch
from statemachine.evaluation.elo import table_of
from statemachine.query_results import Ranking
from statemachine.schema.figures import Spent

router = APIRouter(tags=["elo"], route_class=ApiRoute)


@router.get("/elo/rankings", dependencies=[READ])
async def table(call: CurrentCall, query: Query[RankingQuery]) -> RankingTable:
    """Ratings, best first.

    Bradley-Terry with pinned baselines; `stderr` comes from the Fisher information.
    """

    tables = await read_each(call, lambda state: asked_configs(state, query.config), table_of, query)
    return RankingTable({one.config: await call.services.ratings.of(one) for one in tables})


@router.get("/elo/history", dependencies=[READ])
async def history(call: CurrentCall, query: Query[GenerationsQuery]) -> EloHistory:
    """Ratings by generation.

    Each model as it plays most, rated as of today: later games correct the ratings of earlier generations.
    """

    found: dict[str, list[Generation]] = {}
    for one in await read_each(call, lambda state: asked_configs(state, query.config), table_of, query):
        fit = await call.services.ratings.fit(one)
        rows = fit.champions if query.champions else fit.models
        if query.model:
            rows = [row for row in rows if row.model == query.model]
        found[one.config] = [
            Generation(
                generation=row.generation,
                model=row.model,
                status=row.status,
                elo=row.elo,
                stderr=row.stderr,
                games=row.games,
                anchored=row.anchored,
                created_at_ms=one.models[row.model].created_at_ms,
                promoted_at_ms=one.models[row.model].promoted_at_ms,
                gpu_hours=(one.models[row.model].spent or Spent()).machine_ms / HOUR_MS,
            )
            for row in _thinned(rows, query.most)
        ]
    return EloHistory(found)


def _thinned(rows: list[Ranking], most: int) -> list[Ranking]:
    """All rows, or the newest half of so many and some of the earlier ones, the first among them."""
    if not most or len(rows) <= most:
        return rows
    newest = max(most // 2, 1)
    earlier = rows[:-newest]
    return earlier[:: -(-len(earlier) // max(most - newest, 1))][: most - newest] + rows[-newest:]


@router.post("/elo/match", dependencies=[SUBMIT])
async def record(call: CurrentCall, body: Body[RecordMatch]) -> Outcome:
    """Count a match.

    Counted once by its match id; a repeat with the same content is answered like the first.
    """
    return await commit(call, body)


@router.post("/elo/void", dependencies=[ADMIN])
async def void(call: CurrentCall, body: Body[Voiding]) -> Outcome:
    """Take a match out of the ratings.

    Exactly its games leave the sums. `result` is false when it was void already.
    """
    return await commit(call, VoidMatch(match=body.match_id, reason=body.reason))
