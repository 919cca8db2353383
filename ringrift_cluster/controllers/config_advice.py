"""Tells the user how to change a value of a config or of an experiment branch."""

from __future__ import annotations

from statemachine.state import State


def is_set_by_branch(state: State, key: str, path: str) -> bool:
    """Return whether `key` is a branch that changes this field, a part of it, or an object that contains it."""
    branch = state.branches.get(key)
    changed_paths = branch.spec.changes if branch is not None else ()
    return any(f"{path}.".startswith(f"{changed}.") or changed.startswith(f"{path}.") for changed in changed_paths)


def describe_config_change(state: State, key: str, path: str, value: str) -> str:
    """Return the instruction that sets a field. A branch follows its parent, except in the fields that it changes."""
    if is_set_by_branch(state, key, path):
        return describe_branch_restart(path, value)
    return f"run `ringrift-node configs set {state.index.root_config(key)} {path}={value}`"


def describe_branch_restart(path: str, value: str) -> str:
    return f"start the branch again with `{path}={value}`"
