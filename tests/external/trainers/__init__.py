"""Checks the loss curves against real trainers; see `make test-trainers`."""
