"""Converts the hourly prices that users and providers give into the fields of a machine's setting."""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Any

from executors.text import numbers

#: The price fields of a machine, of which at most one is set, and the currency units that a value of 1 represents.
PRICE_FIELDS = {"cents": Decimal("0.01"), "price_per_hour": Decimal(1)}
MAX_PRICE = 1_000_000
_RESOLUTION = Decimal("1e-8")


def convert_price_to_setting_fields(price_per_hour: float | Decimal) -> dict[str, Any]:
    """Return `cents` for a whole number of cents, which every release can read, and `price_per_hour` otherwise."""
    price = Decimal(str(price_per_hour)).quantize(_RESOLUTION)
    if price * 100 == (cents := int(price * 100)):
        return {"cents": cents}
    return {"price_per_hour": f"{price.normalize():f}"}


def round_price_up_to_cents(price_per_hour: float | str) -> int:
    return math.ceil(round(float(price_per_hour) * 100, 6))


def parse_price(field: str, given: object) -> dict[str, Any]:
    """Parse the value of a field of `PRICE_FIELDS`, and return the field to store. Raises ValueError."""
    text = str(given)
    try:
        price = Decimal(str(numbers.parse_finite_number(text.strip("$\u20ac\u00a3 ")))) * PRICE_FIELDS[field]
    except ValueError as error:
        raise ValueError(f"{field} {text!r} {error}") from None
    if not 0 <= price <= MAX_PRICE:
        raise ValueError(f"invalid {field} {text!r}; the price must not be negative or above {MAX_PRICE:,} per hour")
    return convert_price_to_setting_fields(price)


def normalize_machine_price(machine: dict[str, Any]) -> dict[str, Any]:
    """Return a machine's setting with its price in the stored form. Raises ValueError."""
    given = [field for field in PRICE_FIELDS if machine.get(field) is not None]
    if len(given) > 1:
        raise ValueError("cents and price_per_hour cannot both be set; remove one of them")
    others = {field: value for field, value in machine.items() if field not in PRICE_FIELDS}
    if given == ["cents"] and isinstance(machine["cents"], int):
        return others | {"cents": machine["cents"]}
    if not given:
        return others
    return others | parse_price(given[0], machine[given[0]])
