"""All alarms, found once for those who ask; what the figures of the last days lead to is in `trends`."""

from __future__ import annotations

from typing import NamedTuple

from ringrift_cluster.diagnostics.why import Reasons
from ringrift_cluster.monitoring.kept import Kept
from ringrift_cluster.monitoring.late_work import late_work
from statemachine.alarms import current, idle_gpus
from statemachine.query_results import Alarm, Why
from statemachine.state import State


def all_alarms(state: State) -> tuple[Alarm, ...]:
    """What an operator should look at, as `/status`, the metrics and the webhook say it."""
    return (*late_work(state), *current.alarms(state), *idle_gpus.alarms(state))


class Worries(NamedTuple):
    #: why nothing runs although items wait
    stalled: Why | None
    alarms: tuple[Alarm, ...]


class KnownWorries:
    """What is worth a look now, or was lately."""

    def __init__(self) -> None:
        self._kept = Kept[Worries]()

    def of(self, state: State) -> Worries:
        return self._kept.get(state, "", lambda: Worries(Reasons(state).stalled(), all_alarms(state)))
