"""Drains, removes and describes nodes and their GPUs."""
