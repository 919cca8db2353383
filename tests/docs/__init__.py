"""Checks of the manual, generators of the reference pages, and snapshots of messages."""
