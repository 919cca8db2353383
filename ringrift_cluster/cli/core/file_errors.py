"""Describes why a command cannot read or use a local file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail


def describe_read_error(error: Exception) -> str:
    """Describe why a file cannot be read, without the error number."""
    return _describe_os_error(Path(str(error.filename)), error) if isinstance(error, OSError) else str(error)


@contextmanager
def report_data_dir_errors(data_dir: Path, *other_errors: type[Exception]) -> Iterator[None]:
    """Exit with a usage error if the block cannot use a node's files."""
    from ringrift_cluster.raft.errors import RaftError  # Every command loads this module, but few need Raft.

    described_errors: tuple[type[Exception], ...] = (RaftError, *other_errors)
    try:
        yield
    except OSError as error:
        raise fail(f"cannot use {data_dir}: {_describe_os_error(data_dir, error)}.", EXIT_USAGE) from error
    except described_errors as error:
        raise fail(f"{error}.", EXIT_USAGE) from error


def _describe_os_error(path: Path, error: OSError) -> str:
    """Describe an OS error. The import is deferred because it is slow."""
    from executors.storage.disk_errors import diagnose_error

    return str(diagnose_error(path, error))
