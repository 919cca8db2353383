"""The optional features as a node loads them, for tests that build only a part of a node."""

from __future__ import annotations

from ringrift_cluster.extensions.registry import EXTENSIONS
from ringrift_cluster.monitoring.alerts.summary import collect_active_alerts
from ringrift_cluster.node.assembly import load_extensions
from statemachine.query_results import Alarm
from statemachine.state import State

LOADED_EXTENSIONS = load_extensions(EXTENSIONS)
EXTENSION_PARTS = LOADED_EXTENSIONS.parts
ALL_POLICIES = EXTENSION_PARTS.all_policies


def collect_all_alerts(state: State) -> tuple[Alarm, ...]:
    """Return the alerts that `/status` reports, including those of the optional features."""
    return collect_active_alerts(state, EXTENSION_PARTS.alert_sources)
