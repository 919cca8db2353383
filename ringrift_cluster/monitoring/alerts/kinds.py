"""The kinds of alerts, and the conditions that raise them. The alerts reference is generated from all kinds."""

from __future__ import annotations

from typing import NamedTuple

from statemachine.conditions import Condition
from statemachine.query_results import Reason

#: Maximum number of work types, items or files that an alert examines in detail. The rest are only counted.
MAX_EXPLAINED = 3


class AlertKind(NamedTuple):
    #: The value of `Alarm.kind`, which users see in `/status` and in the webhook.
    name: str
    #: The condition that raises the alert, as the manual states it.
    condition: str


class AlertCondition(Condition, frozen=True, kw_only=True):
    """A condition whose code is the name of an `AlertKind`, with the facts that `Alarm` reports."""

    #: The conditions of a kind form one alert for each scope.
    scope: str = ""
    #: The number of affected objects, if one condition stands for several.
    count: int = 1
    #: The node that is at fault. It is also the default subject.
    node: str = ""
    config: str = ""
    work_type: str = ""
    waited_ms: int = 0
    reasons: tuple[Reason, ...] = ()
    missing_module: str = ""
