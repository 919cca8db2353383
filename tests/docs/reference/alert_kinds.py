"""Finds the declarations of all kinds of alerts in the source."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import ringrift_cluster
from ringrift_cluster.monitoring.alerts.kinds import AlertKind

PACKAGE = Path(ringrift_cluster.__file__).parent


def list_alert_kinds() -> list[AlertKind]:
    """Return the kinds that a module declares as a constant or in a table, ordered by name."""
    kinds = set()
    for path in PACKAGE.rglob("*.py"):
        if "= AlertKind(" not in path.read_text():
            continue
        module = import_module(".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts))
        for value in vars(module).values():
            values = value.values() if isinstance(value, dict) else (value,)
            kinds.update(kind for kind in values if isinstance(kind, AlertKind))
    return sorted(kinds)
