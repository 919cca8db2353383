"""Reports why a command cannot use a node's data directory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail


@contextmanager
def report_data_dir_errors(data_dir: Path, *other_errors: type[Exception]) -> Iterator[None]:
    """Exit with a usage error if the block cannot use a node's files."""
    # Imported here because these modules load slowly, and `state dump` usually asks a node.
    from executors.storage.disk_errors import diagnose_error
    from ringrift_cluster.raft.errors import RaftError

    described_errors: tuple[type[Exception], ...] = (RaftError, *other_errors)
    try:
        yield
    except OSError as error:
        raise fail(f"cannot use {data_dir}: {diagnose_error(data_dir, error)}.", EXIT_USAGE) from error
    except described_errors as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
