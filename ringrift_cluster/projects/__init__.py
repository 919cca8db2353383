"""A user's project: its `ringrift.toml`, the packaging of its code, and trial runs."""
