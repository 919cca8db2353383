"""The `workload` commands."""
