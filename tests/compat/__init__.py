"""Compatibility with earlier releases: their logs, interfaces and data, and rolling upgrades."""
