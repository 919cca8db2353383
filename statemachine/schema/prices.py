"""The row type for the price and uptime history of machines."""

from __future__ import annotations

from msgspec import Struct


class PricePeriod(Struct, frozen=True, gc=False):
    """A period in which a machine's price, size and uptime status were constant. It lasts until the next period."""

    since_ms: int
    #: The hourly price in millionths of a cent, or None if it is unknown.
    microcents: int | None
    #: Whether the machine is charged for: its node is up, or its provider lists it and it is not a queued pilot.
    billed: bool
    gpus: int
    cpu_slots: int


class PriceHistory(Struct, frozen=True, gc=False):
    """A machine's periods, oldest first. The row outlives the machine's node, so that finished jobs keep their cost."""

    machine: str
    periods: tuple[PricePeriod, ...]
