"""Orders names so that the numbers in them compare by value."""

from __future__ import annotations

import re

_DIGITS = re.compile(r"\d+")


def natural_sort_key(name: str) -> str:
    """Return a key that ignores case and sorts `gpu-2` before `gpu-10`."""
    return _DIGITS.sub(lambda digits: digits[0].zfill(20), name.casefold())
