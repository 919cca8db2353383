"""Operations on tournaments, A/B tests and parameter searches."""

from __future__ import annotations

from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, fill_in_missing_id, operation
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.abtests import AbTest, AbTestGames, AbTestList, AbTestQuery, NewAbTest
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.searches import (
    SearchFilter,
    SearchList,
    SearchReport,
    SearchStart,
)
from ringrift_cluster.protocol.sprt import SprtHistory
from ringrift_cluster.protocol.ssh_tournaments import (
    SshTournament,
    SshTournamentList,
    SshTournamentQuery,
    SshTournamentRun,
    SshTournamentStarted,
)
from ringrift_cluster.protocol.tournaments import (
    MatchGames,
    NewTournament,
    Tournament,
    TournamentList,
    TournamentQuery,
    TournamentStarted,
)


class TournamentOperations(OperationGroup):
    @operation
    def tournament_start(self, new: NewTournament) -> Flow[TournamentStarted]:
        """Start a tournament. An ID is generated if none is given."""
        return self.session.send(fill_in_missing_id(self.session, new, "tournament_id", "cup"))

    @operation
    def tournament(self, tournament_id: str = "") -> Flow[Tournament]:
        """Return the matches and standings of a tournament (default: the newest)."""
        return self.session.get("/tournament/bracket", Tournament, TournamentQuery(tournament_id=tournament_id))

    @filter_operation(PlanFilter)
    def tournaments(self, query: PlanFilter = PlanFilter()) -> Flow[TournamentList]:
        """List the tournaments that match a filter."""
        return self.session.get("/tournament/list", TournamentList, query)

    @operation
    def tournament_result(self, games: MatchGames) -> Flow[Outcome]:
        """Record tournament games that were played externally. Reports are deduplicated by ID."""
        return self.session.send(games)

    @operation
    def abtest_start(self, new: NewAbTest) -> Flow[AbTest]:
        """Start an A/B test between two players. An ID is generated if none is given."""
        return self.session.send(fill_in_missing_id(self.session, new, "test_id", "test"))

    @operation
    def abtest(self, test_id: str = "") -> Flow[AbTest]:
        """Return the status and results of an A/B test (default: the newest)."""
        return self.session.get("/abtest/status", AbTest, AbTestQuery(test_id=test_id))

    @operation
    def abtest_history(self, test_id: str = "") -> Flow[SprtHistory]:
        """Return the log-likelihood ratio and the Elo estimate of an A/B test over time (default: the newest)."""
        return self.session.get("/abtest/history", SprtHistory, AbTestQuery(test_id=test_id))

    @filter_operation(PlanFilter)
    def abtests(self, query: PlanFilter = PlanFilter()) -> Flow[AbTestList]:
        """List the A/B tests that match a filter."""
        return self.session.get("/abtest/list", AbTestList, query)

    @operation
    def abtest_result(self, games: AbTestGames) -> Flow[Outcome]:
        """Record A/B test games that were played externally. Reports are deduplicated by ID."""
        return self.session.send(games)

    @operation
    def ssh_tournament_run(self, run: SshTournamentRun) -> Flow[SshTournamentStarted]:
        """Start a tournament on SSH hosts. Submitting the same run again has no effect."""
        return self.session.send(run)

    @operation
    def ssh_tournament_status(self, run_id: str) -> Flow[SshTournament]:
        """Return the progress and results of a tournament on SSH hosts."""
        return self.session.get("/ssh_tournament/status", SshTournament, View(), run_id=run_id)

    @filter_operation(SshTournamentQuery)
    def ssh_tournaments(self, query: SshTournamentQuery = SshTournamentQuery()) -> Flow[SshTournamentList]:
        """List the tournaments on SSH hosts, newest first."""
        return self.session.get("/ssh_tournament/status", SshTournamentList, query)

    @operation
    def search_start(self, search: SearchStart) -> Flow[Outcome]:
        """Start a CMA-ES search for a program's best parameters. An ID is generated if none is given."""
        return self.session.send(fill_in_missing_id(self.session, search, "search_id", "search"))

    @filter_operation(SearchFilter)
    def searches(self, query: SearchFilter = SearchFilter()) -> Flow[SearchList]:
        """List parameter searches, newest first, or return one search with its candidates."""
        return self.session.get("/cmaes/status", SearchList, query)

    @operation
    def search_report(self, report: SearchReport) -> Flow[Outcome]:
        """Report the objective value of a candidate in a parameter search."""
        return self.session.send(report)
