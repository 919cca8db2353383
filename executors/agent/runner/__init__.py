"""Runs one job. `steps` holds the work before and after its program."""
