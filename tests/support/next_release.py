"""A simulated next release: the same code with one more feature level, one new command and one new setting field.

python -m tests.support.next_release serve ...
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec

from statemachine import commands, feature_levels, settings
from statemachine.commands.base import BaseCommand
from statemachine.settings import codec as settings_codec
from statemachine.transitions import handles
from statemachine.types import Scope, Short
from statemachine.versioned_structs import SinceLevel

LEVEL = feature_levels.SUPPORTED_FEATURE_LEVEL + 1


class Salute(BaseCommand, frozen=True, tag="test.salute"):
    """A test command that records an event."""

    required_level = LEVEL
    required_scope = Scope.ADMIN

    text: Short


def salute(txn: Any, command: Salute) -> bool:
    txn.emit("Saluted", "cluster", text=command.text)
    return True


class Controller(settings.Controller, frozen=True):
    note: Annotated[Short, SinceLevel(LEVEL)] = ""


def install() -> None:
    """Patch the product into the next release. Call this before other modules import the patched names."""
    known: Any = commands
    known.Effect = commands.Effect | Salute
    known.Command = known.Effect | commands.IdempotentCommand | commands.SignedCommand | commands.AttributedCommand
    known._decoder = msgspec.msgpack.Decoder(known.Command)
    changed: Any = feature_levels
    changed.SUPPORTED_FEATURE_LEVEL = LEVEL
    settings_codec.GROUPS["controller"] = Controller
    # Not a decorator, because tests import this module into processes that do not simulate the next release.
    handles(Salute)(salute)


if __name__ == "__main__":
    install()
    from ringrift_cluster.cli.main import main

    main()
