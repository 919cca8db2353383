"""The replicated state machine: rows, commands, transitions and queries.

This package is deterministic and does not use clocks, randomness, files, sockets or threads. If a value depends on one
of those, the proposer determines the value and includes it in the command.
"""

from statemachine import old_names as old_names
