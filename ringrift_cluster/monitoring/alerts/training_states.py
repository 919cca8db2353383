"""The alert about configs whose training waits for its training state."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertKind
from statemachine.models.training_states import MAX_NAMED, find_reason_training_must_wait
from statemachine.query_results import Alarm
from statemachine.state import State

TRAINING_STATE_UNAVAILABLE = AlertKind(
    "training_state_unavailable", "Training is blocked: its newest saved state is unreachable, lost or orphaned."
)


def find_unavailable_training_state_alerts(state: State) -> Iterator[Alarm]:
    waits = [(key, wait) for key in sorted(state.configs()) if (wait := find_reason_training_must_wait(state, key))]
    if not waits:
        return
    (key, wait), *others = waits
    details = f"; {wait.advice}"
    if others:
        names = ", ".join(name for name, _ in others[:MAX_NAMED])
        details += f"; {len(others)} more waiting, including {names} (see `ringrift-node configs show`)"
    yield TRAINING_STATE_UNAVAILABLE.build_alert(len(waits), f"training of {key} is waiting: {wait.cause}", details)
