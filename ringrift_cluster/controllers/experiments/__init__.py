"""Experiment branches, population-based training and parameter searches."""
