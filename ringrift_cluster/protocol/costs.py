"""API types for the cost of the fleet's machine time."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View
from statemachine.schema.models import Cost


class CostQuery(View, frozen=True, kw_only=True):
    hours: Annotated[float, Meta(gt=0, le=168, description="Length of the reporting period, in hours before now.")] = 24


class CostRow(Struct, frozen=True):
    """The cost of one game config's jobs on one node. `config` is empty for jobs that have no config."""

    config: str
    node: str
    jobs: int
    cost: Cost


class CostTable(Struct, frozen=True):
    """Job costs, sorted by cost and then by machine time, highest first."""

    #: The period covered. It is shorter than requested if finished work is not retained that long.
    hours: float
    total: Cost
    rows: list[CostRow]
    #: The Elo gain of each config's champion since the start of the period.
    elo: dict[str, float]
