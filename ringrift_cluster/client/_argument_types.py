"""The types that the package exports. It imports them on first use, because the command line needs few of them."""

# ruff: noqa: F401 - `__all__` of the package lists these names

from ringrift_cluster.protocol.abtests import AbTestGames, NewAbTest
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.branches import BranchFilter, BranchStart, PopulationStart
from ringrift_cluster.protocol.champions import ChampionHistoryQuery
from ringrift_cluster.protocol.command_runs import NewCommand
from ringrift_cluster.protocol.costs import CostQuery
from ringrift_cluster.protocol.elo import RankingQuery
from ringrift_cluster.protocol.fleet import MachineChange
from ringrift_cluster.protocol.gauntlets import GauntletFilter, GauntletRun, Thoroughness
from ringrift_cluster.protocol.jobs import JobFilter
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.matches import MatchFilter
from ringrift_cluster.protocol.models import ModelFilter, ModelQuery, Remaking
from ringrift_cluster.protocol.overview import OverviewQuery
from ringrift_cluster.protocol.peers import PeerFilter
from ringrift_cluster.protocol.player_tests import PlayerTestFilter, PlayerTestKind, PlayerTestResult
from ringrift_cluster.protocol.problems import ProblemDocument as Problem
from ringrift_cluster.protocol.projects import NewVersion
from ringrift_cluster.protocol.schedule import OfWork
from ringrift_cluster.protocol.searches import Range, SearchFilter, SearchReport, SearchStart
from ringrift_cluster.protocol.sprt import SprtBounds
from ringrift_cluster.protocol.ssh_tournaments import SshTournamentQuery, SshTournamentRun
from ringrift_cluster.protocol.tables import ModelSearch
from ringrift_cluster.protocol.tokens import NewToken
from ringrift_cluster.protocol.tournaments import MatchGames, NewTournament
from ringrift_cluster.protocol.trials import Try
from ringrift_cluster.protocol.work import NewInput, NewWork, PendingPage, WorkFilter
from statemachine.commands.orphans import RegisterOrphan
from statemachine.replica import Consistency
from statemachine.schema.jobs import Actual
from statemachine.schema.models import Cost, Derivation, ModelStatus, Source, Window
from statemachine.settings import Machine, Rented
from statemachine.settings.projects import ProjectVersion
from statemachine.types import JobProgress, MatchResult, Needs, Output, Scope, Tally
