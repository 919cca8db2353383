"""The row type for the price and uptime history of machines."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import REAL_TIME_COSTS
from statemachine.versioned_structs import SinceLevel


class PricePeriod(Struct, frozen=True, gc=False):
    """A period in which a machine's price, size and uptime status were constant. It lasts until the next period."""

    since_ms: int
    #: The hourly price in millionths of a cent, or None if it is unknown.
    microcents: int | None
    #: Whether the machine is charged for: its node is up, or its provider lists it and it is not a queued pilot.
    billed: bool
    gpus: int
    cpu_slots: int
    #: Set if the machine ended or rebooted at an unknown time in the period, so that long gaps are not charged.
    is_unconfirmed: Annotated[bool | UnsetType, SinceLevel(REAL_TIME_COSTS)] = UNSET


class PriceHistory(Struct, frozen=True, gc=False):
    """A machine's periods, oldest first. The row outlives the machine's node, so that finished jobs keep their cost."""

    machine: str
    periods: tuple[PricePeriod, ...]
