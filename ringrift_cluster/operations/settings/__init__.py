"""Checks and describes cluster settings."""
