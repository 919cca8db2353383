"""The settings `autoscaling` and `rentals`: the autoscaler's rules, and its records of the machines that it rents."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from statemachine.feature_levels import (
    BLOCKED_PILOTS,
    FILL_BUDGET,
    MACHINE_TYPE_RECORDS,
    PERIOD_BUDGETS,
    PILOTS,
    REAL_TIME_COSTS,
    RENTAL_RECORDS,
)
from statemachine.quantities import ANY_SIZE, DURATION, LONG_DURATION
from statemachine.settings.cluster import Span
from statemachine.types import Count, Natural, Short, Text
from statemachine.versioned_structs import SinceLevel


class Autoscaling(Struct, frozen=True, forbid_unknown_fields=True):
    """Settings that determine when the leader rents and terminates machines.

    The node count includes live nodes that accept jobs, and machines that are still starting.
    """

    #: If true, the leader launches machines through the provider command. It terminates its machines in either case.
    enabled: bool = False
    #: If true, the autoscaler reports its decisions without carrying them out.
    dry_run: bool = False
    #: The provider command, which runs on the leader's machine. Only administrators can read it.
    provider: Annotated[tuple[Text, ...], Meta(max_length=64)] = ()
    #: The provider's machine types that may be rented. If empty, all types are allowed.
    types: Annotated[tuple[Short, ...], Meta(max_length=64)] = ()
    #: The autoscaler keeps idle machines while the cluster has at most this many nodes. It rents none to reach it.
    min_nodes: Count = 0
    #: The autoscaler rents no machine while the cluster has this many nodes.
    max_nodes: Count = 50
    #: Maximum hourly cost of all rented machines combined. If 0, only free machines are launched.
    budget_cents: Natural = 0
    #: Maximum cost in any 24 hours. If null, there is no daily limit.
    day_budget_cents: Annotated[Natural | None, SinceLevel(PERIOD_BUDGETS)] = None
    #: Maximum cost in any 30 days. If null, there is no monthly limit.
    month_budget_cents: Annotated[Natural | None, SinceLevel(PERIOD_BUDGETS)] = None
    #: If true, machines are also launched for self-play until the budgets are used. Requires a daily or monthly budget.
    fill_budget: Annotated[bool, SinceLevel(FILL_BUDGET)] = False
    #: Another machine is rented when the number of pending items per node exceeds this.
    pending_per_node: Annotated[int, Meta(ge=1, le=1_000_000)] = 10
    #: Maximum number of machines launched in one step.
    up_at_once: Annotated[int, Meta(ge=1, le=100)] = 3
    #: Minimum time between two launch steps.
    up_pause_ms: Annotated[Span, DURATION] = 60_000
    #: A machine is terminated once it has had no job for this long.
    idle_ms: Annotated[Span, LONG_DURATION] = 3_600_000
    #: Minimum time between two terminations. A queued pilot is cancelled after it has been unneeded for this long.
    down_pause_ms: Annotated[Span, DURATION] = 300_000
    #: A machine is considered gone after being absent from the provider's listings for this long. The value must exceed
    #: the maximum staleness of those listings.
    late_ms: Annotated[Span, DURATION, SinceLevel(RENTAL_RECORDS)] = 300_000

    @property
    def may_terminate(self) -> bool:
        """Whether the autoscaler carries out terminations."""
        return bool(self.provider) and not self.dry_run


class EarlierAutoscaling(Autoscaling, frozen=True, forbid_unknown_fields=True):
    """The setting as the levels before `IDLE_MACHINE_RETURN` validate and store it."""

    min_nodes: Count = 2
    failed_checks: Count = 5


class Rental(Struct, frozen=True, forbid_unknown_fields=True):
    """A machine that the provider lists under one of this cluster's names, or listed recently."""

    #: The machine type. Empty if the machine was never in the cluster's inventory.
    type: Short
    #: The hourly price in cents.
    cents: Natural
    #: The time up to which the machine's cost is included in `cent_ms`.
    billed_ms: Natural
    #: Whether the machine's node has joined the cluster. `failed` means that it did not join in time.
    node: Literal["awaited", "joined", "failed"] = "awaited"
    #: When termination was requested, or 0 if it has not been requested.
    ending_ms: Natural = 0
    #: Whether the provider no longer lists the machine.
    gone: bool = False
    #: When a pilot last entered the queue of its batch scheduler. 0 for a machine that is not a pilot.
    queued_ms: Annotated[Natural, SinceLevel(PILOTS)] = 0
    #: When a pilot was first seen running after `queued_ms`, or 0 while it is queued.
    started_ms: Annotated[Natural, SinceLevel(PILOTS)] = 0
    #: The batch scheduler's reason if a queued pilot will not start by waiting, such as a hold.
    blocked: Annotated[Short, SinceLevel(BLOCKED_PILOTS)] = ""
    #: When the pilot was first listed with that reason.
    blocked_ms: Annotated[Natural, SinceLevel(BLOCKED_PILOTS)] = 0
    #: Since when every listing of the provider has lacked the machine. Omitted while the machine is listed.
    unlisted_ms: Annotated[Natural | UnsetType, SinceLevel(REAL_TIME_COSTS)] = UNSET

    @property
    def is_queued(self) -> bool:
        """Whether the machine is a pilot that is waiting for an allocation."""
        return bool(self.queued_ms and not self.started_ms)


class MachineSize(Struct, frozen=True, forbid_unknown_fields=True):
    """The resources that a provider offers for a machine type, or that a node reports."""

    #: Number of CPU slots.
    cpu_slots: Natural = 0
    #: Size of the main memory.
    ram_bytes: Annotated[Natural, ANY_SIZE] = 0
    #: Free disk space. Providers do not state it, so it is practically unlimited in an offer.
    disk_bytes: Annotated[Natural, ANY_SIZE] = 0
    #: Number of GPUs that have no fault.
    gpus: Natural = 0
    #: Memory of the largest of those GPUs.
    gpu_memory_bytes: Annotated[Natural, ANY_SIZE] = 0
    #: The node's labels.
    labels: tuple[Short, ...] = ()


class MachineReport(Struct, frozen=True, forbid_unknown_fields=True):
    """The resources that the node of a rented machine reported when it first ran a job or was found unfit."""

    #: The machine's name.
    machine: Short
    #: When the machine was launched.
    launched_ms: Natural
    #: The reported resources.
    size: MachineSize
    #: Whether the machine was found unfit because the waiting work needed more.
    was_too_small: bool = False


class MachineFailure(Struct, frozen=True, forbid_unknown_fields=True):
    """A rented machine that did not run a program although it was large enough."""

    #: The machine's name.
    machine: Short
    #: When the machine was launched.
    launched_ms: Natural
    #: The work type, job template and code version.
    program: Text
    #: Why the machine did not run the program.
    reason: Text
    #: When the failure was recorded.
    at_ms: Natural


class MachineTypeRecord(Struct, frozen=True, forbid_unknown_fields=True):
    """What the autoscaler has learned about a machine type from its machines."""

    #: The provider's offer. If the offer changes, the evidence is discarded.
    offered: MachineSize
    #: The reports of the two latest machines.
    reports: tuple[MachineReport, ...] = ()
    #: The two latest failures of each program.
    failures: tuple[MachineFailure, ...] = ()
    #: The machines that were found unfit, for as long as they are in the inventory.
    released: tuple[Short, ...] = ()
    #: The cost of all unfit machines, from their last useful job until they were found unfit.
    wasted_cents: Natural = 0
    #: A waiting work type that no node can run, and for which this type is offered but has proved too small.
    blocked: Short = ""
    #: Machines that were launched before this time are not evidence.
    ignored_before_ms: Natural = 0


class Rentals(Struct, frozen=True, forbid_unknown_fields=True):
    """The autoscaler's records of rented machines, which outlive the machines' inventory entries."""

    #: The rented machines, by name.
    machines: dict[Short, Rental] = {}
    #: The cost accrued in each hour since the cluster's start, up to each machine's `billed_ms`: the sum of the
    #: hourly prices multiplied by the milliseconds that the machines ran.
    cent_ms: dict[Natural, Natural] = {}
    #: For each machine type, the number of most recent machines that failed to join. Unlisted types are still untested.
    failures: dict[Short, Natural] = {}
    #: For each machine type, what its nodes reported and which programs they did not run.
    types: Annotated[dict[Short, MachineTypeRecord], SinceLevel(MACHINE_TYPE_RECORDS)] = {}
