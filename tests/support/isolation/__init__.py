"""Separates a test run from the home directory, the credentials and the cluster of the user who starts it."""
