"""Finds the durations and sizes among the settings of a node, so that a command can echo and check them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.protocol.unit_warnings import Dimension, UnitValue

#: The dimension of a setting and the milliseconds or bytes of its stored unit, by the ending of its name.
_UNITS_BY_NAME_ENDING = {
    "_bytes": (Dimension.SIZE, 1),
    "_bytes_per_s": (Dimension.SIZE, 1),
    "_gib": (Dimension.SIZE, 2**30),
    "_ms": (Dimension.DURATION, 1),
    "_s": (Dimension.DURATION, 1000),
    "_when_idle": (Dimension.DURATION, 1000),
}


def list_node_unit_values(written: Mapping[str, Any], settings: Settings) -> list[UnitValue]:
    """Return the durations and sizes among the `written` values, with the amounts that `settings` has for them."""
    values = []
    for name, given in written.items():
        ending = next((ending for ending in _UNITS_BY_NAME_ENDING if name.endswith(ending)), None)
        stored = getattr(settings, name, None)
        is_rate_of_events = ending == "_s" and name.endswith("_per_s")
        if ending is None or is_rate_of_events or given is None or not isinstance(stored, int | float):
            continue
        dimension, unit = _UNITS_BY_NAME_ENDING[ending]
        values.append(UnitValue(name, dimension, str(given), stored * unit))
    return values
