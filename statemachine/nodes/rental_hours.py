"""Converts the hourly totals of the `rentals` setting when a cluster starts to count rent in real time."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from statemachine.nodes.rental_use import HOUR_MS
from statemachine.settings import codec as settings_codec
from statemachine.txn import Txn


def move_rent_to_real_hours(txn: Txn) -> None:
    """Number the hours in real time instead of on the cluster clock. Recent rent would otherwise appear to be old."""
    rentals, clock = txn.state.rentals, txn.state.clock
    cent_ms = Counter[int]()
    for hour, amount in rentals.cent_ms.items():
        last_ms = min((hour + 1) * HOUR_MS - 1, txn.now_ms)
        cent_ms[clock.convert_to_real_ms(last_ms) // HOUR_MS] += amount
    if dict(cent_ms) != rentals.cent_ms:
        value = settings_codec.encode(replace(rentals, cent_ms=dict(cent_ms)))
        # The new version refuses an update that the autoscaler has computed from the old numbers.
        txn.settings.change("rentals", value=value, version=txn.settings.require("rentals").version + 1)
