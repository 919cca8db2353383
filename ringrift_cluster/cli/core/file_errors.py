"""Describes why a command cannot read or use a local file."""

from __future__ import annotations

from pathlib import Path


def describe_read_error(error: Exception) -> str:
    """Describe why a file cannot be read, without the error number."""
    return _describe_os_error(Path(str(error.filename)), error) if isinstance(error, OSError) else str(error)


def describe_file_error(path: Path, error: Exception) -> str:
    """Describe why a node's files cannot be used. Add the path to OS errors, which report only the cause."""
    return f"cannot use {path}: {_describe_os_error(path, error)}" if isinstance(error, OSError) else str(error)


def _describe_os_error(path: Path, error: OSError) -> str:
    """Describe an OS error. The import is deferred because it is slow."""
    from executors.storage.disk_errors import diagnose_error

    return str(diagnose_error(path, error))
