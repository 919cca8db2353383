"""Builders for tests of where the copies of files go."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from statemachine.artifacts.replication import plan_copies, plan_spare_copies
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import JoinPeer
from statemachine.types import VoterInfo
from tests.support.state_machine import StateMachineCluster, join_node

#: The entry with which the first leader creates a cluster.
CREATE_CLUSTER = ConfigureVoters((VoterInfo("a", "a:8771"),))


def join_voter(name: str, **facts: Any) -> JoinPeer:
    return replace(join_node(name, **facts), role="voter")


def list_planned_targets(cluster: StateMachineCluster) -> list[str]:
    return [copy.target for copy in plan_copies(cluster.state).copies]


def make_planned_copies(cluster: StateMachineCluster) -> StateMachineCluster:
    """Make every planned copy, including spare copies, until none is missing."""
    state = cluster.state
    while copies := (*plan_copies(state).copies, *plan_spare_copies(state, state.artifacts)):
        cluster.apply_steps(*(AddHolder(copy.digest, copy.target) for copy in copies))
    return cluster
