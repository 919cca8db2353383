"""Explains why a work item is pending, or why a node or a pipeline stage is idle."""
