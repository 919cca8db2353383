"""Parses the paths, sizes, durations and times in a node's settings."""

from __future__ import annotations

import re
import string
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, ByteSize

from executors.text import numbers

_SECONDS_PER_UNIT = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400}


def parse_duration(value: Any) -> Any:
    """Convert a string such as `90`, `90s`, `10m`, `2h` or `1d` to seconds. Raises ValueError."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)\s*([smhd]?)", str(value).strip().lower())
    if match is None:
        raise ValueError("expected a duration such as 90s, 10m or 2h")
    return float(match[1]) * _SECONDS_PER_UNIT[match[2]]


def parse_time(value: Any) -> datetime:
    """Parse Unix seconds or an ISO 8601 time, which is local time unless it has an offset. Raises ValueError."""
    text = str(value).strip()
    try:
        if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text):
            return datetime.fromtimestamp(float(text), UTC)
        return datetime.fromisoformat(text.upper()).astimezone(UTC)
    except (ValueError, OverflowError, OSError):
        raise ValueError("expected Unix seconds, or a time such as 2030-01-31T18:00:00Z") from None


def absolute_path(path: Path) -> Path:
    """Make a path absolute, because jobs run in other working directories. Raises ValueError."""
    if "\0" in str(path):
        raise ValueError("a path must not contain a null character")
    try:
        return path.expanduser().absolute()
    except RuntimeError as error:
        raise ValueError("this user has no home directory; use an absolute path") from error
    except OSError as error:
        raise ValueError(f"the current directory cannot be read ({error.strerror}); use an absolute path") from error


def normalize_size(size: Any) -> Any:
    """Normalize the number in a size string, because ByteSize would parse "1,5GB" as 1 byte. Raises ValueError."""
    if not isinstance(size, str):
        return size
    text = size.strip()
    number = text.removesuffix("/s").rstrip(string.ascii_letters)
    try:
        return f"{numbers.parse_finite_number(number):f}{text[len(number) :]}"
    except ValueError as error:
        raise ValueError(f"{size!r} {error}") from error


def require_path_text(path: Any) -> Any:
    """Reject a blank path, which would otherwise mean the current directory. Raises ValueError."""
    if isinstance(path, str) and not path.strip():
        raise ValueError("the path is empty; set a path, or remove the setting to use the default")
    return path


AbsolutePath = Annotated[Path, BeforeValidator(require_path_text), AfterValidator(absolute_path)]
#: A human-readable size, such as 500GB. It is converted to int because msgspec encodes only plain numbers.
Bytes = Annotated[ByteSize, BeforeValidator(normalize_size), AfterValidator(int)]
Seconds = Annotated[float, BeforeValidator(parse_duration)]
Time = Annotated[datetime, BeforeValidator(parse_time)]
