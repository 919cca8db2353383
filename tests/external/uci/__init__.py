"""Checks the referee of the UCI example; see `make test-engines`."""
