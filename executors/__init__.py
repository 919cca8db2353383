"""Job execution (locally or on SSH hosts), artifact storage, and the built-in workloads."""

from statemachine import old_names as old_names
