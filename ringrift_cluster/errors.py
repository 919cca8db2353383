"""The errors that a user can correct."""

from __future__ import annotations

from pathlib import Path


class InvalidInputError(Exception):
    """An argument, a setting or a file is invalid. A command prints the message and exits with code 2."""


def describe_read_error(error: Exception) -> str:
    """Describe why a file cannot be read, without the error number."""
    # Imported here because the import is slow, and every command loads this module.
    from executors.storage.disk_errors import diagnose_error

    return str(diagnose_error(Path(str(error.filename)), error) if isinstance(error, OSError) else error)
