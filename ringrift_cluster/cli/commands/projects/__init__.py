"""The `projects` commands."""
