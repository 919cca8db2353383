"""API types for tournaments, their matches and their standings."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.match_plans import ExternalGameResults, NewPlan, PlanReason
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.types import GauntletId, Id, Scope, Text

TournamentName = Annotated[
    str, Meta(max_length=80, description="The ID of the tournament. Default: the newest tournament.")
]


class TournamentStarted(Struct, frozen=True):
    """A newly started tournament. `players` holds the full player names, in request order."""

    tournament_id: str
    status: str
    format: str
    players: list[str]
    index: int
    #: The conditions of all games. Null if the tournament recorded none.
    conditions: PlayingConditions | None = None


class NewTournament(NewPlan, Write[TournamentStarted], frozen=True, kw_only=True):
    """Start a tournament.

    Its matches run as ordinary evaluation jobs, at a slightly lower priority than gating tests. List `players`
    strongest first: higher seeds get an easier bracket and win ties.

    A player is `champion`, a generation such as `g12`, a prefix of a model's sha256, or a baseline such as `random`.
    `g12-g5` selects a range of generations, and `g12@gumbel-mcts:64` sets a model's search settings.

    Repeating the same request has no effect. If a player is unknown, the error suggests similar names.
    """

    route = Post(
        "/tournament/start",
        Scope.SUBMIT,
        "tournaments",
        example={
            "config": "connect-four",
            "tournament_id": "cup-1",
            "players": ["champion", "heuristic", "random"],
            "format": "single-elimination",
        },
    )

    tournament_id: GauntletId | None = None
    players: Annotated[str, Meta(max_length=40_000)] | Annotated[tuple[Text, ...], Meta(max_length=256)]
    #: One of: round-robin, single-elimination, double-elimination, swiss.
    format: Annotated[str, Meta(max_length=32)] = "round-robin"
    #: Number of games per match. Games are played in pairs, with the seats swapped.
    games: Annotated[int, Meta(ge=1, le=10**6)] = 20
    #: Number of rounds in a Swiss tournament. 0 selects enough rounds to determine a single winner.
    rounds: Annotated[int, Meta(ge=0, le=256)] = 0


class MatchView(Struct, frozen=True):
    """One tournament match. `a` or `b` is null while that player is undetermined, and empty for a bye."""

    match: str
    round: int
    a: str | None
    b: str | None
    #: The points of player `a`. A win scores 1 point and a draw 0.5 points.
    points_a: float
    #: The points of player `b`.
    points_b: float
    games: int
    #: One of: `waiting` (for other matches), `open`, `over`.
    status: str
    #: Empty if the match is still open or was drawn.
    winner: str
    #: An explanation if the match was not decided by its games only.
    note: str


class Place(Struct, frozen=True):
    """One player's position in the standings. `points` are match points: 1 for a win and 0.5 for a draw."""

    place: int
    player: str
    points: float
    won: int
    drawn: int
    lost: int
    #: The points of the player's opponents, used as a tie-breaker.
    opponents: float
    #: The points from individual games: 1 for a win and 0.5 for a draw.
    game_points: float
    games: int
    #: Elo relative to the mean of all players. Null until all players are connected by games, directly or through other
    #: players.
    elo: float | None
    #: The half-width of the 95 % confidence interval of `elo`.
    elo_error: float | None
    #: Why the player is out of the tournament.
    note: str
    #: Number of games in which the player crashed. Null if the evaluation program has not reported it.
    crashes: int | None = None
    #: Number of games that the player lost on time. Null if the evaluation program has not reported it.
    time_losses: int | None = None


class Tournament(Struct, frozen=True):
    """A tournament. `status` is running, completed, cancelled or abandoned. `names` holds the players' short names."""

    tournament_id: str
    config: str
    format: str
    status: str
    winner: str
    #: Why the tournament ended.
    reason: str
    description: str
    #: Number of games per match.
    games: int
    #: Number of finished matches, excluding byes.
    matches_done: int
    matches: list[MatchView]
    standings: list[Place]
    names: dict[str, str]
    #: The conditions of all games. Null if the tournament recorded none.
    conditions: PlayingConditions | None = None


class TournamentQuery(View, frozen=True, kw_only=True):
    tournament_id: TournamentName = ""


class TournamentLine(Struct, frozen=True):
    """A summary of one tournament."""

    tournament_id: str
    config: str
    format: str
    status: str
    #: Number of players.
    players: int
    #: Number of games per match.
    games: int
    winner: str
    #: Why the tournament ended.
    reason: str
    description: str = ""
    #: The short display name of the winner, such as `g12`.
    winner_name: str = ""
    #: The conditions of all games. Null if the tournament recorded none.
    conditions: PlayingConditions | None = None


class TournamentList(Struct, frozen=True):
    """A page of tournaments, newest first."""

    tournaments: list[TournamentLine]
    next: str


class MatchGames(ExternalGameResults, Write[Outcome], frozen=True, kw_only=True):
    """Record tournament games that were played outside the cluster.

    The games count toward the standings and the ratings. Submissions are deduplicated by `game_id`. The match must
    still be open. `winner` is one of the players, or `draw`.
    """

    route = Post(
        "/tournament/result",
        Scope.SUBMIT,
        "tournaments",
        example={"tournament_id": "cup-1", "game_id": "arena-77", "a": "g4", "b": "random", "wins_a": 13, "wins_b": 5},
        example_result={"match": "arena-77"},
    )

    tournament_id: GauntletId
    #: The first player.
    a: Id
    #: The second player.
    b: Id
    #: Default: the open match between these two players.
    match: Annotated[str, Meta(max_length=32)] = ""


class TournamentCancel(Write[Outcome], frozen=True):
    """Cancel a tournament.

    Pending work items are removed from the queue. Games that were already recorded still count toward the ratings.
    """

    route = Post(
        "/tournament/cancel",
        Scope.SUBMIT,
        "tournaments",
        client_method="tournament_cancel",
        example={"tournament_id": "cup-1", "reason": "the wrong models"},
        example_result="cancelled",
    )

    tournament_id: GauntletId
    reason: PlanReason = ""
