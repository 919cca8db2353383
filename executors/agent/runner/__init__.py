"""Runs jobs. The `steps` package contains the work that is done before and after a job's process runs."""
