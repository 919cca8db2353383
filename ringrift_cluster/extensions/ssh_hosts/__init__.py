"""Runs jobs and tournaments on hosts that have an SSH server but no node."""
