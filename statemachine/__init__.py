"""The replicated state machine: rows, commands, transitions and queries.

This package is deterministic and does not use clocks, randomness, files, sockets or threads. If a value depends on one
of those, the proposer determines the value and includes it in the command.
"""

from typing import TYPE_CHECKING

#: Shows that this file has not been replaced by another distribution with a package of the same name.
DISTRIBUTION = "ringrift-cluster"


def _refuse_unknown_name(name: str) -> None:
    """Explain the conflict to a program that expects the package of the distribution python-statemachine."""
    if name in ("StateMachine", "StateChart", "State", "HistoryState", "Event"):
        raise ImportError(
            f"cannot import {name} from 'statemachine': this package belongs to {DISTRIBUTION}, not to "
            "python-statemachine. The two distributions overwrite each other's files, so install them in separate "
            "virtual environments."
        )
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


# A visible `__getattr__` would make type checkers accept any name in this package.
if not TYPE_CHECKING:  # pragma: no branch
    __getattr__ = _refuse_unknown_name
