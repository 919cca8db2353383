"""API types for the machine inventory and autoscaling."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Outcomes
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.settings import Machine
from statemachine.types import Id, Natural, Scope, Short


class MachineView(Struct, frozen=True):
    """A machine in the inventory, and the node that runs on it."""

    name: str
    #: The inventory entry.
    machine: Machine
    #: The version of the entry, for use as `expected_version` in a change.
    version: int
    #: Empty if no node is known on this machine.
    node_id: str
    #: The node's status (up, suspect, dead or left), or `up, drained` if it accepts no jobs. A machine without a node
    #: is `no node`, `not expected` (it should not have one), `being rented` or `being given back`.
    state: str
    release: str
    #: Whether the node is a Raft voter.
    votes: bool
    #: Whether the leader has lost its connection to a voter whose `state` is still `up`.
    disconnected: bool = False


class Fleet(Struct, frozen=True):
    """The machine inventory, compared with the nodes that have joined the cluster."""

    machines: list[MachineView]
    #: Nodes that match no machine in the inventory.
    unknown: list[str]
    #: Cloud machines that are named as belonging to this cluster but are not in the inventory.
    unknown_machines: list[str] = []


class MachineChange(Struct, frozen=True, forbid_unknown_fields=True):
    """A change to one inventory entry. A null `machine` removes the entry."""

    name: Id
    machine: Machine | None
    #: The change applies only if the entry still has this version. 0 means that the entry must not exist.
    expected_version: Natural


class ChangedMachine(Struct, frozen=True):
    """One difference between an inventory file and the cluster's inventory."""

    change: MachineChange
    #: One of: added, changed, removed.
    kind: str
    #: The old and new value of each changed field.
    fields: dict[str, tuple[str, str]] = {}


class MachineChanges(Write[Outcomes], frozen=True):
    """Add, update or remove machines in the inventory.

    Each change has its own result. A change is rejected with `conflict` if another client modified that machine first.
    """

    route = Post(
        "/fleet/machines",
        Scope.ADMIN,
        "fleet",
        example={
            "changes": [
                {
                    "name": "gpu-1",
                    "machine": {"address": "10.0.0.21", "user": "root", "role": "gpu_selfplay"},
                    "expected_version": 0,
                }
            ],
            "by": "cli",
        },
    )

    changes: Annotated[list[MachineChange], Meta(min_length=1)]
    #: The author of the change, which is recorded with it.
    by: Short = ""


class Offered(Struct, frozen=True):
    """A machine type and its price in cents per hour."""

    type: str
    cents: int


class Recommendations(Struct, frozen=True):
    """The actions that the autoscaler would take now, and the reasons for them."""

    #: The machines to launch.
    rent: list[Offered]
    #: The machines to terminate, each with the reason.
    end: dict[str, str]
    #: Number of schedulable nodes.
    nodes: int
    #: Number of machines that are starting.
    coming: int
    #: Number of pending work items.
    waiting: int
    #: The reason for the recommendation.
    because: str
    #: A one-sentence summary of the actual or proposed action, its reason and anything that blocks it.
    does: str = ""
    #: The current hourly cost of the cloud machines.
    cents_an_hour: int = 0
    #: The cost of the cloud machines in the last 24 hours.
    cents_in_24_hours: int = 0
    #: The cost of the cloud machines in the last 30 days.
    cents_in_30_days: int = 0
