"""Deletion of configs, projects, templates and sweeps."""
