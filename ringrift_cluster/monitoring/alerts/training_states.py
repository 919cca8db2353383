"""The alert about configs whose training waits for its training state."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.models.training_states import find_reason_training_must_wait
from statemachine.state import State

TRAINING_STATE_UNAVAILABLE = AlertKind(
    "training_state_unavailable", "Training is blocked: its newest saved state is unreachable, lost or orphaned."
)


def find_unavailable_training_states(state: State) -> Iterator[AlertCondition]:
    for key in sorted(state.configs()):
        if wait := find_reason_training_must_wait(state, key):
            cause = f"training of {key} is waiting: {wait.cause}"
            yield AlertCondition(TRAINING_STATE_UNAVAILABLE.name, cause, wait.remedy, subject=key)
