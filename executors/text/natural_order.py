"""Orders names so that the numbers in them compare by value."""

from __future__ import annotations

import re

_DIGITS = re.compile(r"\d+")


def numeric_sort_key(name: str) -> str:
    """Return a key that sorts `epoch_9` before `epoch_10`, and is case-sensitive."""
    return _DIGITS.sub(lambda digits: digits[0].zfill(20), name)


def natural_sort_key(name: str) -> str:
    """Return a key that ignores case and sorts `gpu-2` before `gpu-10`."""
    return numeric_sort_key(name.casefold())
