"""Formats counts with the singular or plural form of their noun, and lists of names."""

from __future__ import annotations

from collections.abc import Iterable


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Format a count with its noun, such as "1 job" or "2 jobs". The default plural appends an s."""
    if count == 1:
        return f"{count} {singular}"
    return f"{count} {plural or f'{singular}s'}"


def format_amount(amount: float, unit: str, *, digits: int = 6) -> str:
    """Round an amount to significant digits and append its unit, such as "1 hour" or "1.5 hours"."""
    number = f"{amount:.{digits}g}"
    return f"{number} {unit}" if number == "1" else f"{number} {unit}s"


def format_names(names: Iterable[str], limit: int = 8, *, total: int = 0, separator: str = ", ") -> str:
    """List the first names and count the others, such as "a, b and 3 more". Pass `total` if `names` is incomplete."""
    all_names = list(names)
    text = separator.join(all_names[:limit])
    other_count = max(total, len(all_names)) - len(all_names[:limit])
    return f"{text} and {other_count} more" if other_count else text
