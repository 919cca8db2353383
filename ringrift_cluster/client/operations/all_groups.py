"""Lists the groups of operations. Type checkers see this class as the base of both clients."""

from __future__ import annotations

from ringrift_cluster.client.operations.branches import BranchOperations
from ringrift_cluster.client.operations.cluster import ClusterOperations
from ringrift_cluster.client.operations.command_runs import CommandOperations
from ringrift_cluster.client.operations.configs import ConfigOperations
from ringrift_cluster.client.operations.files import FileOperations
from ringrift_cluster.client.operations.models import ModelOperations
from ringrift_cluster.client.operations.nodes import NodeOperations
from ringrift_cluster.client.operations.orphans import OrphanOperations
from ringrift_cluster.client.operations.outputs import OutputOperations
from ringrift_cluster.client.operations.player_tests import PlayerTestOperations
from ringrift_cluster.client.operations.projects import ProjectOperations
from ringrift_cluster.client.operations.removals import RemovalOperations
from ringrift_cluster.client.operations.sweeps import SweepOperations
from ringrift_cluster.client.operations.tokens import TokenOperations
from ringrift_cluster.client.operations.tournaments import TournamentOperations
from ringrift_cluster.client.operations.work import WorkOperations
from ringrift_cluster.client.operations.writes import WriteOperations


class Operations(
    ClusterOperations,
    NodeOperations,
    WorkOperations,
    CommandOperations,
    SweepOperations,
    ModelOperations,
    TournamentOperations,
    PlayerTestOperations,
    BranchOperations,
    ConfigOperations,
    FileOperations,
    OutputOperations,
    RemovalOperations,
    OrphanOperations,
    ProjectOperations,
    TokenOperations,
    WriteOperations,
):
    """All operations of the cluster API."""
