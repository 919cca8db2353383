"""Experiment branches, populations, parameter searches and heuristic weights."""
