"""Lists and voids the match results from which ratings are computed."""

from __future__ import annotations

from ringrift_cluster.operations.evaluation.players import CHAMPION, GENERATION, resolve_model
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.operations.planning import Planner
from ringrift_cluster.protocol.matches import MatchFilter, MatchList, NodeVoiding, Voiding
from statemachine.commands.matches import VoidMatch, VoidNodeMatches
from statemachine.models.registry import participant_model_digest
from statemachine.schema.matches import Match
from statemachine.state import State
from statemachine.work.retention import count_expired_matches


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


@Planner
def void_match(request: Voiding) -> VoidMatch:
    return VoidMatch(match=request.match_id, reason=request.reason)


@Planner
def void_node_matches(request: NodeVoiding, state: State) -> VoidNodeMatches:
    age_ms = round(request.max_age_seconds * 1000)
    since_ms = max(state.clock.find_earliest_time_ms(age_ms), 0) if age_ms else 0
    return VoidNodeMatches(request.node_id, request.reason, since_ms)
