"""The declaration of a kind of alert. The alerts reference is generated from all declarations."""

from __future__ import annotations

from typing import NamedTuple

from statemachine.query_results import Alarm, Reason

#: Maximum number of work types or nodes that an alert describes in detail. The rest are only counted.
MAX_EXPLAINED = 3
#: Maximum number of further nodes that an alert names. The rest are only counted.
MAX_NAMED = 5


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
    ) -> Alarm:
        """Build an alert. `details` must start with the punctuation that separates it from the headline."""
        return Alarm.of(self.name, count, headline, details, work_type=work_type, waited_ms=waited_ms, reasons=reasons)


def format_other_nodes(nodes: list[str]) -> str:
    if not nodes:
        return ""
    remainder = f" and {len(nodes) - MAX_NAMED} more" if len(nodes) > MAX_NAMED else ""
    return f" (also affected: {', '.join(nodes[:MAX_NAMED])}{remainder})"
