"""Tells the user how to change a value or the champion of a config or of an experiment branch."""

from __future__ import annotations

import json
import shlex

from statemachine.models.names import format_model_name
from statemachine.queries import champion_history
from statemachine.state import State
from statemachine.work.availability import is_artifact_unavailable


def is_set_by_branch(state: State, key: str, path: str) -> bool:
    """Return whether `key` is a branch that changes this field, a part of it, or an object that contains it."""
    branch = state.branches.get(key)
    changed_paths = branch.spec.changes if branch is not None else ()
    return any(f"{path}.".startswith(f"{changed}.") or changed.startswith(f"{path}.") for changed in changed_paths)


def describe_config_change(state: State, key: str, path: str, value: str) -> str:
    """Return the instruction that sets a field. A branch follows its parent, except in the fields that it changes."""
    if is_set_by_branch(state, key, path):
        return describe_branch_restart(state, key, path, value)
    return f"run `ringrift-node configs set {state.index.root_config(key)} {path}={value}`"


def describe_branch_restart(state: State, key: str, path: str, value: str) -> str:
    spec = state.branches[key].spec
    # The command line takes a string without its JSON quotes.
    values = {field: json.loads(text) if text.startswith('"') else text for field, text in spec.changes.items()}
    other_changes = [shlex.quote(f"{field}={text}") for field, text in values.items() if field != path]
    changes = " ".join([*other_changes, f"{path}={value}"])
    return (
        f"run `ringrift-node branch cancel {spec.parent} {spec.group}`, then "
        f"`ringrift-node branch start {spec.parent} NEW_NAME {changes}` with the branch's earlier options"
    )


def describe_champion_replacement(state: State, key: str) -> str:
    """Return the instruction that replaces a champion whose file is unavailable."""
    for digest in champion_history(state, key)[1:]:
        if digest in state.artifacts and not is_artifact_unavailable(state, digest):
            command = f"ringrift-node models rollback {key} {format_model_name(state, key, digest)} --reason lost"
            return f"roll back to the latest available champion: `{command}`"
    return (
        f"promote another model: run `ringrift-node models add {key} FILE` if the cluster has none, "
        f"then `ringrift-node models promote {key} MODEL`"
    )
