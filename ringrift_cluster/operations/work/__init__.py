"""Queues, changes and describes work items and jobs."""
