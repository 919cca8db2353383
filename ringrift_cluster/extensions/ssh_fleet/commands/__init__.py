"""The `fleet` commands that log in to machines."""
