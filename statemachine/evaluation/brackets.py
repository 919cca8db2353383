"""Single-elimination and double-elimination tournaments.

Players are seeded in the order in which they are listed, so the top two seeds cannot meet before the final. If the
number of players is not a power of two, the top seeds get a bye in the first round.
"""

from __future__ import annotations

from statemachine.evaluation.meetings import NOBODY, MatchState, PlanScoreboard, PlanState

Side = str | None


def arrange_players_in_bracket(players: tuple[str, ...]) -> list[str]:
    """Return the players in bracket order, padded with byes to a power of two."""
    order = [0]
    while len(order) < len(players):
        last = 2 * len(order) - 1
        next_order = []
        for seed in order:
            next_order += [seed, last - seed]
        order = next_order
    return [players[seed] if seed < len(players) else NOBODY for seed in order]


class _EliminationBracket:
    """The matches of a bracket, in dependency order."""

    def __init__(self, record: PlanScoreboard) -> None:
        self.record = record
        self.meetings: list[MatchState] = []
        #: The round in which each eliminated player was knocked out.
        self.elimination_rounds: dict[str, int] = {}
        self.rounds = 0

    def add_round(
        self, round_name: str, sides: list[Side], *, eliminates_losers: bool
    ) -> tuple[list[Side], list[Side]]:
        """Pair adjacent players and return the round's winners and losers, with None for undecided matches.

        `sides` has None for each player that depends on an undecided match.
        """
        self.rounds += 1
        winners: list[Side] = []
        losers: list[Side] = []
        for table, (a, b) in enumerate(zip(sides[::2], sides[1::2], strict=True), 1):
            name = f"{round_name}.{table}" if len(sides) > 2 else round_name
            meeting = self.record.compute_match_state(name, self.rounds, a, b)
            if a != NOBODY or b != NOBODY:
                self.meetings.append(meeting)
            winner = loser = None
            if meeting.over:
                winner, loser = meeting.winner, meeting.loser
            winners.append(winner)
            losers.append(loser)
            if eliminates_losers and loser:
                self.elimination_rounds[loser] = self.rounds
        return winners, losers

    def build_plan_state(self, winner: Side) -> PlanState:
        reached = {player: self.elimination_rounds.get(player, self.rounds + 1) for player in self.record.spec.players}
        table = self.record.compute_standings(self.meetings, reached)
        return PlanState(tuple(self.meetings), table, winner is not None, winner or "")


def compute_single_elimination_state(record: PlanScoreboard) -> PlanState:
    bracket = _EliminationBracket(record)
    sides: list[Side] = [*arrange_players_in_bracket(record.spec.players)]
    while len(sides) > 1:
        sides, _ = bracket.add_round(str(bracket.rounds + 1), sides, eliminates_losers=True)
    return bracket.build_plan_state(sides[0])


def compute_double_elimination_state(record: PlanScoreboard) -> PlanState:
    """Compute the bracket. Upper-bracket losers drop to the lower bracket, whose winner must win the final twice."""
    bracket = _EliminationBracket(record)
    upper, upper_losers = bracket.add_round(
        "upper-1", [*arrange_players_in_bracket(record.spec.players)], eliminates_losers=False
    )
    lower = upper_losers
    upper_rounds, lower_rounds = 1, 0
    while len(upper) > 1:
        lower_rounds += 1
        lower, _ = bracket.add_round(f"lower-{lower_rounds}", lower, eliminates_losers=True)
        upper_rounds += 1
        upper, upper_losers = bracket.add_round(f"upper-{upper_rounds}", upper, eliminates_losers=False)
        # Reverse the order in alternate rounds to avoid immediate rematches.
        if upper_rounds % 2:
            upper_losers.reverse()
        lower_rounds += 1
        sides: list[Side] = []
        for survivor, newcomer in zip(lower, upper_losers, strict=True):
            sides += [survivor, newcomer]
        lower, _ = bracket.add_round(f"lower-{lower_rounds}", sides, eliminates_losers=True)
    (first,), (second,) = upper, lower
    (winner,), (loser,) = bracket.add_round("final-1", [first, second], eliminates_losers=False)
    if winner is not None and winner == second:
        (winner,), (loser,) = bracket.add_round("final-2", [first, second], eliminates_losers=False)
    if loser:
        bracket.elimination_rounds[loser] = bracket.rounds
    return bracket.build_plan_state(winner)
