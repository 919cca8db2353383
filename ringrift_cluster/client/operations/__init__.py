"""The requests of the API, each written once for the blocking and the asynchronous client."""

from __future__ import annotations

from ringrift_cluster.client.operations.branches import BranchOperations
from ringrift_cluster.client.operations.cluster import ClusterOperations
from ringrift_cluster.client.operations.files import FileOperations
from ringrift_cluster.client.operations.models import ModelOperations
from ringrift_cluster.client.operations.nodes import NodeOperations
from ringrift_cluster.client.operations.orphans import OrphanOperations
from ringrift_cluster.client.operations.projects import ProjectOperations
from ringrift_cluster.client.operations.removals import RemovalOperations
from ringrift_cluster.client.operations.tokens import TokenOperations
from ringrift_cluster.client.operations.tournaments import TournamentOperations
from ringrift_cluster.client.operations.work import WorkOperations


class Operations(
    ClusterOperations,
    NodeOperations,
    WorkOperations,
    ModelOperations,
    TournamentOperations,
    BranchOperations,
    FileOperations,
    RemovalOperations,
    OrphanOperations,
    ProjectOperations,
    TokenOperations,
):
    """What one can ask of a cluster."""
