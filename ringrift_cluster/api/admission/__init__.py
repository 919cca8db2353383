"""Validates requests and turns them into commands."""
