"""Runs all features of a cluster together, in virtual time and under faults. See docs/internals/simulation.md."""
