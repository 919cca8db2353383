"""Reads and writes the files with which a repeated command continues an unfinished operation."""

from __future__ import annotations

from pathlib import Path

import msgspec

from ringrift_cluster.fleet.certificate_files import write_files
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from statemachine.errors import UNDECODABLE


def read_record[T](path: Path, record_type: type[T], subject: str, advice: str) -> T | None:
    """Return a record, or None if it does not exist. Raises InvalidFleetInputError if it is unreadable."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=record_type)
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, *UNDECODABLE) as error:
        raise InvalidFleetInputError(f"cannot read {path}, the record of {subject} ({error}); {advice}.") from error


def save_record(path: Path, record: object) -> None:
    """Save a record durably. Raises InvalidFleetInputError."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_files((path, msgspec.json.encode(record), 0o600))
