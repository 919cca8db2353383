"""Starts, ends and describes experiment branches."""
