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

# ruff: noqa: E402, F405 - the check must precede the imports that a damaged package would break; types load lazily

from typing import TYPE_CHECKING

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

if TYPE_CHECKING:
    from ringrift_cluster.client._argument_types import *  # noqa: F403
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from ringrift_cluster.client import _argument_types

        return getattr(_argument_types, name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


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
