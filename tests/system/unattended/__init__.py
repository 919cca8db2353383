"""Trains for 90 minutes with default settings, from the previous release to a fleet that keeps losing machines."""
