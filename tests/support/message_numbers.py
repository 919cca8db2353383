"""Reads the numbers of a message, so that a test can assert them without depending on the wording."""

from __future__ import annotations

import re

#: Digits that belong to a name, such as `hex8_2p` or `gpu-1`, are not a number.
_NUMBER = re.compile(r"(?<![\w.-])-?\d+(?:\.\d+)?")


def numbers_in(message: str) -> set[float]:
    """Return the numbers that a message contains."""
    return {float(number) for number in _NUMBER.findall(message)}
