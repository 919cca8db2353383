"""Routes for the match results from which ratings are computed."""

from __future__ import annotations

import asyncio

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_deduplicated
from ringrift_cluster.monitoring.alerts import deviations
from ringrift_cluster.operations.evaluation.players import CHAMPION, GENERATION, resolve_model
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.matches import MatchFilter, MatchList, NodeResults, NodeVoiding
from statemachine.commands.matches import VoidNodeMatches
from statemachine.models.registry import participant_model_digest
from statemachine.schema.matches import Match
from statemachine.state import State
from statemachine.work.retention import count_expired_matches

router = Router("elo")


@router.get("/matches", dependencies=[READ])
def list_matches(state: State, query: MatchFilter) -> MatchList:
    """List recorded matches, newest first.

    Ratings are computed from these matches. `gauntlet` is the gating test that a result counted toward. `voided` is
    the reason why a match was excluded, if any.

    `player` may also be `champion` or a model generation such as `g12`, with `config` if the name is ambiguous.
    """
    name, separator, engine = query.player.partition("@")
    if name == CHAMPION or GENERATION.fullmatch(name.rpartition("/")[2]):
        name = resolve_model(state, name, query.config)
    player_filter = name + separator + engine

    def matches_query(match: Match) -> bool:
        players = (match.result.a, match.result.b)
        return query.config in ("", match.config) and (
            not player_filter or any(_does_filter_match_player(player_filter, player) for player in players)
        )

    return MatchList(*paginate(state.matches, query, matches_query), expired=count_expired_matches(state, query.config))


def _does_filter_match_player(player_filter: str, participant: str) -> bool:
    """Return whether a filter matches a player by full name or by model digest prefix, with an optional `@engine`."""
    digest_prefix, separator, engine = player_filter.partition("@")
    return participant == player_filter or (
        participant_model_digest(participant).startswith(digest_prefix) and participant.endswith(separator + engine)
    )


@router.get("/matches/nodes", dependencies=[READ])
async def compare_node_results(call: RequestContext, query: View) -> NodeResults:
    """Compare match results across nodes.

    Each node's results are compared with those of the other nodes by a chi-square test, using the pairs of players that
    played most recently.
    """
    pairs, audits = await read_state(
        call,
        lambda state: (
            deviations.list_recent_match_results_by_node(state),
            list(deviations.compare_repeated_evaluations(state)),
        ),
        query,
    )
    return NodeResults(await asyncio.to_thread(deviations.rank_nodes_by_score_deviation, pairs), audits)


@router.post("/matches/void", dependencies=[ADMIN])
async def void_node_matches(call: RequestContext, body: NodeVoiding) -> Outcome:
    """Exclude a node's matches from the ratings.

    The games of these matches are atomically removed from the totals and from evaluations that are still running.
    `result` is the number of matches voided. Expired matches cannot be voided; see `expired` of `GET /matches`.
    """
    age_ms = round(body.max_age_seconds * 1000)
    since_ms = await read_state(call, lambda state: max(state.clock.find_earliest_time_ms(age_ms), 0)) if age_ms else 0
    return await commit_deduplicated(call, VoidNodeMatches(body.node_id, body.reason, since_ms), body.request_id)
