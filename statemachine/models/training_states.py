"""Decides when a config's training must wait for its state, instead of continuing from an older or empty state."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.cluster.tombstones import was_config_deleted_since_restore
from statemachine.conditions import Condition, Wait
from statemachine.models.training_line import find_newest_step_with_state, list_steps_with_state
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.state import State
from statemachine.work.availability import describe_node_retirement, is_artifact_unavailable

#: Maximum number of nodes that a message names.
MAX_NAMED = 8


def uses_training_state(state: State, key: str) -> bool:
    """Return whether a config is enabled and its training program keeps state."""
    config = state.config(key)
    return config is not None and config.enabled and state.keeps_training_state(key)


def find_reason_training_must_wait(state: State, key: str) -> Condition | None:
    """Return why a config's next training job must wait for its state, or None if the job can start."""
    if not uses_training_state(state, key):
        return None
    if (wait := explain_if_newer_states_may_exist(state, key)) is not None:
        return wait
    continued = find_newest_step_with_state(state, key)
    if continued is None:
        return _describe_lost_states(state, key)
    name = f"the newest training state ({continued.state[:12]})"
    for digest, subject in ((continued.state, name), (continued.model, f"the model of {name}")):
        if is_artifact_unavailable(state, digest) and (holders := state.artifacts[digest].holders):
            retirement = f"; or, {describe_node_retirement(state, holders[0])}" if holders[0] in state.peers else ""
            return Condition(
                Wait.PERSON,
                f"{subject} is stored only on {_format_node_names(holders)}, which cannot be reached",
                "start a node that has the file; or, to continue without the file, run "
                f"`ringrift-node artifacts remove {continued.state[:12]}`{retirement}",
            )
    return None


def explain_if_newer_states_may_exist(state: State, key: str) -> Condition | None:
    """Return why a config may have newer states than the cluster lists, such as after a restore, or None.

    A config and its branches wait together, because a branch forks a state and a promotion brings one back.
    """
    game, _, _ = key.partition(".")
    if was_config_deleted_since_restore(state, game):
        return None
    reports = [(name, keys) for name, keys in (state.cluster.orphaned_states or {}).items() if name in state.peers]
    related: set[str] = set()
    holders = []
    for name, keys in reports:
        related_keys = [other for other in keys if other.partition(".")[0] == game]
        if related_keys:
            related.update(related_keys)
            holders.append(name)
    if holders:
        return Condition(
            Wait.PERSON,
            f"training states from another cluster ID are kept as orphans on {_format_node_names(holders)}",
            "run `ringrift-node artifacts register` to continue from the newest state, or "
            f"`ringrift-node artifacts purge --kind {TRAINING_STATE} --config {min(related)}` to discard those states",
        )
    unreported_nodes = [name for name, keys in reports if not keys]
    if unreported_nodes:
        return Condition(
            Wait.PERSON,
            f"a newer training state may be on a node that has not reported its files since the restore "
            f"({_format_node_names(unreported_nodes)})",
            f"start each node; {describe_node_retirement(state, unreported_nodes[0])} once the node is dead; "
            "if the node is running, check its log for a store or bucket that it cannot list",
        )
    return None


def _format_node_names(names: Sequence[str]) -> str:
    return ", ".join(names[:MAX_NAMED]) + (", ..." if len(names) > MAX_NAMED else "")


def _describe_lost_states(state: State, key: str) -> Condition | None:
    """Return a reason to wait if states are registered but none has a copy, and otherwise None.

    A lost state stays registered and a removed state does not, so only a removal starts a new line of training.
    """
    lost = " ".join(step.state[:12] for step in list_steps_with_state(state, key))
    if not lost:
        return None
    return Condition(
        Wait.PERSON,
        "no node has a copy of any training state",
        f"start a node that has one; or, to train from an empty state, run `ringrift-node artifacts remove {lost}` or "
        "promote an imported model",
    )
