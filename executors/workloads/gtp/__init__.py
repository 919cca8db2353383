"""Plays a trained model over version 2 of the Go Text Protocol: ``python -m executors.workloads.gtp MODEL``."""
