"""Formats amounts of money. The caller adds the currency."""

from __future__ import annotations

from ringrift_cluster.cli.render.format import Quantity
from statemachine.schema.models import Cost

HOUR_MS = 3_600_000


def format_cost(amount: Cost) -> Quantity:
    """Format a cost in currency units, or return an empty string if no price is known."""
    return Quantity("" if amount.unpriced_ms >= amount.machine_ms else format_money(amount.cent_ms))


def format_money(cent_ms: float) -> str:
    """Format an amount in currency units, with more than two decimal places only if it is below 0.1."""
    amount = cent_ms / HOUR_MS / 100
    places = next((places for places in range(2, 7) if amount >= 10 ** (1 - places)), 2)
    return f"{amount:,.{places}f}"
