"""Matches: the results that ratings rest on."""

from __future__ import annotations

import asyncio

from fastapi import APIRouter

from ringrift_cluster.api.admission.players import CHAMPION, GENERATION, Roster
from ringrift_cluster.api.dependencies import ADMIN, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.reads import page_of, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_once
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.matches import MatchFilter, MatchList, NodeResults, NodeVoiding
from statemachine.alarms import deviations
from statemachine.commands.matches import VoidNodeMatches
from statemachine.models.registry import model_of
from statemachine.schema.matches import Match

router = APIRouter(tags=["elo"], route_class=ApiRoute)


@router.get("/matches", dependencies=[READ])
def listing(state: CurrentState, query: Query[MatchFilter]) -> MatchList:
    """Counted matches, newest first.

    What a rating rests on. `gauntlet` is the test that counted the match, `voided` why it counts no more.

    With a config a player may also be `champion` or a generation such as `g12`.
    """
    name, at, engine = query.player.partition("@")
    if query.config and (name == CHAMPION or GENERATION.fullmatch(name)):
        name = Roster(state, query.config).model(name)
    asked = name + at + engine

    def wanted(row: Match) -> bool:
        players = (row.result.a, row.result.b)
        return query.config in ("", row.config) and (not asked or any(_is(asked, one) for one in players))

    return MatchList(*page_of(state.matches, query, wanted))


def _is(asked: str, participant: str) -> bool:
    """Whether somebody asked for a participant: by its name, or by the beginning of its model's digest, with or without
    its engine."""
    digits, at, engine = asked.partition("@")
    return participant == asked or (model_of(participant).startswith(digits) and participant.endswith(at + engine))


@router.get("/matches/nodes", dependencies=[READ])
async def compare(call: CurrentCall, query: Query[View]) -> NodeResults:
    """How the results of nodes compare.

    A chi-square test of each node against the others, for the pairs of players that met last.
    """
    pairs, audits = await read_state(
        call, lambda state: (deviations.latest_pairs(state), list(deviations.audits(state))), query
    )
    return NodeResults(await asyncio.to_thread(deviations.deviations, pairs), audits)


@router.post("/matches/void", dependencies=[ADMIN])
async def void(call: CurrentCall, body: Body[NodeVoiding]) -> Outcome:
    """Take the matches of a node out of the ratings.

    Exactly its games leave the sums, and the tests that still run, in one step. `result` is how many matches.
    """
    age_ms = round(body.max_age_seconds * 1000)
    since_ms = await read_state(call, lambda state: max(state.now_ms - age_ms, 0)) if age_ms else 0
    return await commit_once(call, VoidNodeMatches(body.node_id, body.reason, since_ms), body.request_id)
