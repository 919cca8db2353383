"""Converts between the shards of the built-in programs and game records: SGF, PGN and lines of moves."""
