"""The alert about configs whose training waits for its training state."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_configs
from statemachine.models.training_states import find_reason_training_must_wait
from statemachine.query_results import Alarm
from statemachine.state import State

TRAINING_STATE_UNAVAILABLE = AlertKind(
    "training_state_unavailable", "Training is blocked: its newest saved state is unreachable, lost or orphaned."
)


def find_unavailable_training_state_alerts(state: State) -> Iterator[Alarm]:
    waits = [(key, wait) for key in sorted(state.configs()) if (wait := find_reason_training_must_wait(state, key))]
    if not waits:
        return
    key, wait = waits[0]
    text = f"training of {key} is waiting: {wait.cause}{format_other_configs(key, dict(waits))}"
    yield TRAINING_STATE_UNAVAILABLE.build_alert(len(waits), text, f"; {wait.remedy}")
