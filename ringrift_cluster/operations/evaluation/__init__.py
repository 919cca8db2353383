"""Starts and describes tests, tournaments and matches, and resolves the names of their players."""
