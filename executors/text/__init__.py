"""Parsers for text files, numbers and JSON, and suggestions for misspelled names."""
