"""Reads the results and the progress of a job, and classifies its failures."""
