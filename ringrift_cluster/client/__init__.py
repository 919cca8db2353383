"""Python client for a cluster. Given one node's address, it finds the leader and the other nodes.

    from ringrift_cluster.client import Client, NewWork

    with Client("10.0.0.1:8770") as cluster:
        added = cluster.work_add(NewWork(work_type="selfplay", config="connect-four"))
        print(cluster.why(added.work_id).sentence)

operations   API requests, each defined once for both clients
session      leader discovery and retry logic
client       Client and AsyncClient, which send the requests
sockets      HTTP connections for Client; `through_httpx` serves AsyncClient and custom transports
errors       exceptions raised by client methods

All argument types can be imported from this package.
"""

# ruff: noqa: E402 - the check must precede the imports that a damaged package would break

from ringrift_cluster.compat import package_conflicts as _package_conflicts

_package_conflicts.require_usable_packages()

from ringrift_cluster.client.client import AsyncClient, Client
from ringrift_cluster.client.errors import (
    ClientError,
    Conflict,
    Invalid,
    NotFound,
    OutcomeUnknown,
    Refused,
    Unauthorized,
    Unavailable,
    Unreachable,
)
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

__all__ = [
    "AbTestGames",
    "Actual",
    "AsyncClient",
    "BranchFilter",
    "BranchStart",
    "ChampionHistoryQuery",
    "Client",
    "ClientError",
    "Conflict",
    "Consistency",
    "Cost",
    "CostQuery",
    "Derivation",
    "GauntletFilter",
    "GauntletRun",
    "Invalid",
    "JobFilter",
    "JobProgress",
    "Machine",
    "MachineChange",
    "MatchFilter",
    "MatchGames",
    "MatchResult",
    "ModelFilter",
    "ModelQuery",
    "ModelSearch",
    "ModelStatus",
    "Needs",
    "NewAbTest",
    "NewCommand",
    "NewInput",
    "NewToken",
    "NewTournament",
    "NewVersion",
    "NewWork",
    "NotFound",
    "OfWork",
    "OutcomeUnknown",
    "Output",
    "OverviewQuery",
    "PeerFilter",
    "PendingPage",
    "PlanFilter",
    "PlayerTestFilter",
    "PlayerTestKind",
    "PlayerTestResult",
    "PopulationStart",
    "Problem",
    "ProjectVersion",
    "Range",
    "RankingQuery",
    "Refused",
    "RegisterOrphan",
    "Remaking",
    "Rented",
    "Scope",
    "SearchFilter",
    "SearchReport",
    "SearchStart",
    "Source",
    "SprtBounds",
    "SshTournamentQuery",
    "SshTournamentRun",
    "Tally",
    "Thoroughness",
    "Try",
    "Unauthorized",
    "Unavailable",
    "Unreachable",
    "View",
    "Window",
    "WorkFilter",
]
