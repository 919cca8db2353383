"""API types for the cost of the fleet's machine time."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.champions import ChampionPeriodView
from statemachine.schema.models import Cost


class CostQuery(View, frozen=True, kw_only=True):
    hours: Annotated[float, Meta(gt=0, le=168, description="Length of the reporting period, in hours before now.")] = 24
    rows: Annotated[bool, Meta(description="Include `rows`, which has an entry for each config and node.")] = True
    nodes: Annotated[bool, Meta(description="Include `nodes`, which has an entry for each node.")] = True


class CostRow(Struct, frozen=True):
    """The cost of one config's jobs on one node. `config` is empty for jobs that have no config."""

    config: str
    node: str
    #: Number of jobs.
    jobs: int
    cost: Cost


class ConfigCost(Struct, frozen=True):
    """The cost of one config's jobs on all nodes."""

    config: str
    #: Number of jobs.
    jobs: int
    cost: Cost


class NodeCost(Struct, frozen=True):
    """The bill of one machine. Machine time is GPU time or, on a machine without GPUs, CPU slot time."""

    node: str
    #: The cost of the machine while it was up.
    bill: Cost
    #: The part of `bill` that no job used.
    idle: Cost
    #: The current hourly price. Null if unknown.
    cents_per_hour: float | None


class CostTable(Struct, frozen=True):
    """The bill and the job costs. Lists are sorted by cost and then by machine time, highest first."""

    #: The period covered. It is shorter than requested if finished work is not retained that long.
    hours: float
    #: The cost of all jobs.
    total: Cost
    #: The cost of the jobs for each combination of config and node.
    rows: list[CostRow]
    #: The rating of each config's champion minus the rating of its champion at the start of the period.
    elo: dict[str, float]
    #: The cost of all machines while they were up.
    bill: Cost
    #: The part of `bill` that no job used, including the time of lost jobs.
    idle: Cost
    #: The ISO 4217 code of the currency. Amounts are in hundredths of it.
    currency: str = "USD"
    #: The bill of each machine.
    nodes: list[NodeCost] = []
    #: The cost of each config's jobs.
    configs: list[ConfigCost] = []
    #: Always true: each part of the period is charged at the price that applied then.
    historical_prices: bool = True
    #: The end of the period, on the cluster clock.
    at_ms: int = 0
    #: The periods as champion that a rollback started in this period, by config and then oldest first.
    rollbacks: list[ChampionPeriodView] = []
