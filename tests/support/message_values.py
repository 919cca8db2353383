"""Helpers that assert the values in a message without depending on its wording."""

from __future__ import annotations

import re


def numbers_in(text: str) -> list[int]:
    """Return the integers in a message, without digits that are part of a name or a decimal."""
    return [int(digits) for digits in re.findall(r"(?<![\w./-])\d+(?![\w/]|\.\d)", text)]


def words_in(text: str) -> set[str]:
    """Return the words of a message, so that a short name is not found inside another word."""
    return set(re.findall(r"[\w-]+", text))


def mentions(text: str, *values: str | int) -> bool:
    """Check that a message contains every value: a string as a substring, an integer as a whole number."""
    return all(value in numbers_in(text) if isinstance(value, int) else value in text for value in values)
