"""The declaration of a kind of alert. The alerts reference is generated from all declarations."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.query_results import Alarm, Reason

#: Maximum number of work types or nodes that an alert describes in detail. The rest are only counted.
MAX_EXPLAINED = 3
#: Maximum number of further nodes that an alert names. The rest are only counted.
MAX_NAMED = 5
#: The same for configs. Each can need its own remedy, so the limit lies above the number that a cluster trains.
MAX_NAMED_CONFIGS = 30


class AlertKind(NamedTuple):
    #: The value of `Alarm.kind`, which users see in `/status` and in the webhook.
    name: str
    #: The condition that raises the alert, as the manual states it.
    condition: str

    def build_alert(
        self,
        count: int,
        headline: str,
        details: str = "",
        *,
        work_type: str = "",
        waited_ms: int = 0,
        reasons: tuple[Reason, ...] = (),
        faulty_node: str = "",
    ) -> Alarm:
        """Build an alert. `details` must start with the punctuation that separates it from the headline."""
        alert = Alarm.of(self.name, count, headline, details, work_type=work_type, waited_ms=waited_ms, reasons=reasons)
        return replace(alert, faulty_node=faulty_node)


def format_other_nodes(nodes: list[str]) -> str:
    return _format_others(nodes, MAX_NAMED)


def format_other_configs(described_config: str, configs: Iterable[str]) -> str:
    """Name the affected configs apart from the one that an alert describes."""
    return _format_others(sorted(set(configs) - {described_config}), MAX_NAMED_CONFIGS)


def _format_others(names: list[str], limit: int) -> str:
    if not names:
        return ""
    remainder = f" and {len(names) - limit} more" if len(names) > limit else ""
    return f" (also affected: {', '.join(names[:limit])}{remainder})"
