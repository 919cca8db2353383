"""The registry of transitions. A transition is the function that applies one type of command to the state."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from statemachine.commands.base import CommandStruct
from statemachine.txn import Txn

Handler = Callable[[Txn, Any], Any]

#: The transition of each command type. It is complete once `statemachine.machine` has been imported.
HANDLERS: dict[type[CommandStruct], Handler] = {}


def handles[H: Handler](command_type: type[CommandStruct]) -> Callable[[H], H]:
    """Return a decorator that registers a function as the transition of `command_type`, but not of its subclasses.

    The decorator raises TypeError if the command already has a transition.
    """

    def register_transition(transition: H) -> H:
        existing = HANDLERS.get(command_type)
        if existing is not None:
            raise TypeError(
                f"the command {command_type.__name__} has two transitions, {existing.__module__}.{existing.__name__} "
                f"and {transition.__module__}.{transition.__name__}; remove one of the @handles decorators"
            )
        HANDLERS[command_type] = transition
        return transition

    return register_transition


def check_transitions_match_commands(command_types: Collection[type[CommandStruct]]) -> None:
    """Raise TypeError unless `command_types` are exactly the commands that have a transition."""
    for command_type in command_types:
        if command_type not in HANDLERS:
            name = command_type.__name__
            raise TypeError(
                f"the command {name} has no transition; decorate a function with @handles({name}), "
                "and make sure that statemachine/machine.py imports the function's module"
            )
    for command_type in HANDLERS:
        if command_type not in command_types:
            raise TypeError(
                f"the command {command_type.__name__} has a transition but cannot be decoded; "
                f"import {command_type.__module__} in statemachine/commands/__init__.py"
            )
