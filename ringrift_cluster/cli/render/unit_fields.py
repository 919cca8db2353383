"""Echoes the durations and sizes that a command stores, in readable units."""

from __future__ import annotations

from collections.abc import Iterable

from executors.text import units
from ringrift_cluster.protocol.configs import LIMIT_NAMES
from ringrift_cluster.protocol.unit_fields import UnitField, find_quantity
from statemachine.commands.configs import LimitKind
from statemachine.quantities import ANY_DURATION, Quantity
from statemachine.settings.game_configs import GameConfig


def format_unit_fields(unit_fields: Iterable[UnitField]) -> list[str]:
    """Return an indented line for each distinct value, to follow the confirmation of a command."""
    return list(dict.fromkeys(f"  {entry.describe()}" for entry in unit_fields))


def format_config_text(path: str, text: str) -> str:
    """Format a config's value as the API gives it. A duration or a size gets readable units."""
    quantity = ANY_DURATION if path == LIMIT_NAMES[LimitKind.DURATION] else find_quantity(GameConfig, path)
    if quantity is None or not text[:1].isdecimal():
        return text
    return units.format_readable_quantity(units.parse_quantity(text, Quantity(quantity.dimension)), quantity)
