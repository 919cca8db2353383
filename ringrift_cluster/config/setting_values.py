"""Parses the paths, sizes, durations and times in a node's settings."""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator

from executors.text import units
from statemachine.quantities import ANY_SIZE, GIB, KIB, MIB, PIB, SECONDS, Quantity


def build_quantity_validator(quantity: Quantity, *, is_integer: bool = False) -> BeforeValidator:
    """Return the validator of a duration or size, which must load whatever a working node is configured with.

    It therefore ignores the range, and resolves an ambiguous unit. `Settings.unit_mistakes` lists such values.
    """
    any_amount = Quantity(quantity.dimension, quantity.unit)

    def parse_setting(value: Any) -> Any:
        if type(value) not in (str, float):
            return value
        try:
            number = units.parse_quantity(value, any_amount)
        except units.AmbiguousUnitError:
            missing_letters = "in" if quantity.dimension == "duration" else "iB" if quantity.unit == GIB else "B"
            number = units.parse_quantity(value.strip().removesuffix("/s") + missing_letters, any_amount)
        return round(number) if is_integer and math.isfinite(number) else number

    return BeforeValidator(parse_setting)


def parse_time(value: Any) -> datetime:
    """Parse Unix seconds or an ISO 8601 time, which is local time unless it has an offset. Raises ValueError."""
    text = str(value).strip()
    try:
        if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text):
            return datetime.fromtimestamp(float(text), UTC)
        return datetime.fromisoformat(text.upper()).astimezone(UTC)
    except ValueError, OverflowError, OSError:
        raise ValueError("expected Unix seconds, or a time such as 2030-01-31T18:00:00Z") from None


def make_path_absolute(path: Path) -> Path:
    """Make a path absolute, because jobs run in other working directories. Raises ValueError."""
    if "\0" in str(path):
        raise ValueError("a path must not contain a null character")
    try:
        return path.expanduser().absolute()
    except RuntimeError as error:
        raise ValueError("this user has no home directory; use an absolute path") from error
    except OSError as error:
        raise ValueError(f"the current directory cannot be read ({error.strerror}); use an absolute path") from error


def reject_blank_path(path: Any) -> Any:
    """Reject a blank path, which would otherwise mean the current directory. Raises ValueError."""
    if isinstance(path, str) and not path.strip():
        raise ValueError("the path is empty; set a path, or remove the setting to use the default")
    return path


AbsolutePath = Annotated[Path, BeforeValidator(reject_blank_path), AfterValidator(make_path_absolute)]
_GIBIBYTES = Quantity("size", GIB, minimum=MIB, maximum=PIB)
LargeSize = Annotated[int, Quantity("size", minimum=MIB), build_quantity_validator(ANY_SIZE, is_integer=True)]
BytesPerSecond = Annotated[int, Quantity("size", minimum=10 * KIB), build_quantity_validator(ANY_SIZE, is_integer=True)]
Gibibytes = Annotated[float, _GIBIBYTES, build_quantity_validator(_GIBIBYTES)]
Seconds = Annotated[float, SECONDS, build_quantity_validator(SECONDS)]
Time = Annotated[datetime, BeforeValidator(parse_time)]
