"""The row type for the price and uptime history of machines, and the division of a price among jobs."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import DIVIDED_PRICES, REAL_TIME_COSTS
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


class ShareMeter(Struct, frozen=True, gc=False):
    """Measures how a machine's time is divided among its jobs. See `statemachine.accounting.price_shares`."""

    #: The real time from the cluster's start to the last update. A correction of the wall clock can decrease it.
    updated_ms: int
    #: The real time that the meter has measured.
    elapsed_ms: int = 0
    #: The part of that time that a job of weight 1 would have received, in millionths of a millisecond.
    reading: int = 0


class PriceShare(Struct, frozen=True, gc=False, omit_defaults=True):
    """A job's share of its machine's price."""

    #: The job's weight in the division. 0 once the job has reported its end.
    weight: int = 0
    #: The values of the machine's meter when the job was assigned. Both are 0 once the job has reported its end.
    start_ms: int = 0
    start_reading: int = 0
    #: The average share of a job that has reported its end, in millionths.
    millionths: int = 0


class PriceHistory(Struct, frozen=True, gc=False):
    """A machine's periods, oldest first. The row outlives the machine's node, so that finished jobs keep their cost."""

    machine: str
    periods: tuple[PricePeriod, ...]
    #: Unset until the machine gets a job.
    meter: Annotated[ShareMeter | UnsetType, SinceLevel(DIVIDED_PRICES)] = UNSET
