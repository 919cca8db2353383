"""Decides which commands a token may propose."""
